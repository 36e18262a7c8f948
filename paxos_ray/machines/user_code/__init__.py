"""Users' code and values: how they are read, digested, pickled and loaded.

Nothing here depends on an island. `reducer` writes every pickle that can contain code, `loader`
reads them, and `by_value` decides which class a name means. Stored pickles still name the former
modules of some functions (see `released_names`).
"""
