"""The code that runs inside a worker process. It must not import ``node_side``."""
