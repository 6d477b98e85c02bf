"""The Django app of the benchmarks of tasks. Every backend runs the same tasks."""
