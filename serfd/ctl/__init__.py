"""serfctl, the command line.

A script may run serfctl hundreds of times, so its start counts. What it may import follows from
that; every limit below was measured with `python -X importtime`.

- No Twisted, msgspec or pluggy, and nothing of the daemon (`serfd.agent`, `serfd.system.net`,
  `serfd.protocol.serf`, `serfd.hooks`): an import contract in .importlinter forbids them.
- None of the slow modules of the standard library when the program starts: `typing`,
  `dataclasses`, `enum`, `re`, `socket`, `ssl`, `argparse`, `pathlib` take as long as a whole
  `serfctl members`. Hence lazy imports for annotations, classes with `__slots__` instead of
  dataclasses, constants without `Final`, `_socket`, and `serfd.config.options`.
- A module that only some commands or only an error needs (json, difflib, ssl, each module of
  `serfd.ctl.commands`) is imported lazily.

Words:

    agent    the running daemon. `stats` is its reply to that RPC command, and `report` its reply
             to `problems`. `render` checks the shape of a reply while it is being formatted.
    given    the parsed command line
    record   a message that the agent sends on an open stream, such as an event or its progress
    notice   a hint on stderr that only a person at a terminal gets, for example that a command
             has had no effect
    finding  an error or a warning in a report, with its cause and remedy
    drain    to take instances out of rotation, and wait until all *readers*, such as DNS and the
             generated files of load balancers, have applied that
    deploy   a job in which each member in turn drains a service, runs a program, and returns the
             service
    drop-in  a plugin that runs just because its file is in `drop_in_dir`

`serfd.client` has the words for instances and resources.
"""
