"""`run_as`: runs scripts, jobs and generated files' commands as another user (spec: run-as.md).

Root's files say what runs; the daemon says only when, and with which event.

Where the daemon would start such a program, it starts a *stand-in* (`stand_in`) and gives it a
*request* (`requests`). The stand-in has the daemon's user, lends its output pipes, passes signals
on, and ends with the program's status. So the daemon's time limits, pid files and stored statuses
work as they do for any program.

The stand-in connects to a socket, for which systemd starts a *launcher* as root (`start`, then
`launcher`). A daemon that is root needs no socket: its stand-in starts the launcher. The launcher
distrusts the daemon's user. It takes these steps:

1. `reading` takes one request from the connection, checks its types, and has its texts escaped.
2. `root_config` reads the configuration afresh.
3. `orders` finds the command that the request names, and builds its arguments and input.
4. `paths` refuses what anybody but root could have changed, such as the `programs_in` it.
5. `slots` keeps the number of runs within the table's limit.
6. `program` starts the program, ends it when it is due, and returns its status.
7. `relay` copies the program's output to the stand-in's pipes meanwhile.

tests/system/run_as/test_imports.py lists all that the launcher may import.
"""
