"""Import and export schedules.

Each source is read into ``ImportEntry`` entries, which ``import_schedules()`` saves. An entry that
cannot be translated carries a problem, and one that loses something in translation carries a note.

The subpackages read crontabs, other schedulers and definitions in code. The modules here read
export documents, and validate and save the entries of every source.
"""
