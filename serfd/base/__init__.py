"""Small modules that several packages use, and that import nothing else of serfd.

They hold the errors, the entries of `serfctl status`, metrics, limits, addresses and safe text.
serfctl imports some of them, so this file imports nothing.
"""
