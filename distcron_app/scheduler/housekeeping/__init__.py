"""The node's periodic work besides its runs."""
