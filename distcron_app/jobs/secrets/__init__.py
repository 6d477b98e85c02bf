"""Find, mask and restore the secrets in job arguments."""
