"""Write an attempt's start, progress and outcome."""
