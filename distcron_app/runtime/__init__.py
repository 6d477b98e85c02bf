"""How distcron uses the interpreter: imports on first use, and guarded private APIs."""
