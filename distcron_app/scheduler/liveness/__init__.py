"""Show that a node and its runs are alive, and react if they are not."""
