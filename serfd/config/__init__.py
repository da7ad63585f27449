"""Reads and validates the settings.

Words:

    source       a file, the command line, or a file's table [from_env] or [from_file]
    outside      a value is *from outside* (an `OutsideText`) if one of those two tables takes it
                 from a variable or another file. It may be a secret.
    place        the path of a setting, such as `checks[0].http`
"""
