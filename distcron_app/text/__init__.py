"""The language of distcron's own text, and times and numbers as text."""
