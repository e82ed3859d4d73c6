"""What the Snakefile calls: its rules, the choice of jobs, their preloaded process, and the terminal."""
