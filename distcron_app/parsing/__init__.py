"""Parsers for user input, shared by the forms, CLI, API and importers.

Each parser accepts English and Indonesian spellings. It returns a value or raises ValueError
with a translated message that names the cause and a fix. Ambiguous input is never guessed.
"""
