"""A node's runs, from their claim to their outcome."""
