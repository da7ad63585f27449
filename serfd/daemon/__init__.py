"""Assembles an agent with its plugins, and runs it as the program serfd.

`Daemon` (`assembly.py`) assembles an agent with its plugins, and `service.py` adds sockets, RPC,
signals and systemd. The testing kit and the simulated clusters of `tests/sweep/` run the same
assembly on a `VirtualMachine`. `main.py` chooses the exit status. `advice/` has the warnings about
a configuration.

For a reload, systemd's unit runs `serfd --check`, and then sends SIGHUP. If the unit has
credentials, `delegated_check.py` asks `check_server.py` to run the check as a child of the daemon,
which alone sees them. `serfd/plugin_host/loading/plugin_folders.py` tells whether a plugin's folder
has changed. `PluginHost` replaces the plugins, and `serfd/plugin_host/reload_report.py` describes
the result. Before the Debian package restarts serfd, it runs `upgrade_check.py`.

Words:

    drop-in      a plugin file in `drop_in_dir`. One that cannot be loaded gets a `DropInRefusal`,
                 and the daemon runs without it.
    resource     something that one member at a time runs, such as a floating IP. That member has a
                 *lease* on it from the *voters*.

`serfd.config` defines sources, and values from outside.
"""
