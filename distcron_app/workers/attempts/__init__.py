"""Execute one attempt, and clean up after it."""
