"""Verdicts on the papers' claims, the statistics behind them, and the choice of learning rates."""
