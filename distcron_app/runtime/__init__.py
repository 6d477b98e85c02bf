"""How distcron's code is wired: imports on first use, private APIs and internal signals."""
