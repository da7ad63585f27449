"""Puts a Python into the Debian package. Each module is a program that imports none of the others.

The *original* is the Python that `make deb` was given. The *copy* is the one in the package. A
*part* is a piece of software in the copy: Python itself, pip, or a library such as OpenSSL.
"""
