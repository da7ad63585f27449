"""What a configuration's scripts, jobs and generated files run, and with which input.

The plugins use these modules, and so does the launcher of `run_as`, which must come to the same
answers by itself. The launcher runs as root and starts for each program, so they import little.
"""
