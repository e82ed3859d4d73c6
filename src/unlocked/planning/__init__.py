"""From YAML files to runs: settings, scales, published values, and the plan of what each table and figure needs."""
