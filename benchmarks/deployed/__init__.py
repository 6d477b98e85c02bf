"""The project that the ``deploy`` benchmark restarts, with one module for each scheduler."""
