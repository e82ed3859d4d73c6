"""Tables and figures from records, and the pages that show them: HTML report, table of runs, costs and docs."""
