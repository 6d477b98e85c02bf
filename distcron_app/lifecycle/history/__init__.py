"""Count, partition and prune finished runs."""
