"""Execute many attempts of async jobs on one event loop."""
