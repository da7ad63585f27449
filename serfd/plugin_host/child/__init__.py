"""Plugins in processes of their own, as all but the bundled ones are by default.

The child runs the ordinary `PluginAgent` and `HookCaller` (`server`), on a proxy of the daemon's
`Agent` (`bridge`) and a copy of its members (`replica`). The daemon keeps the mailbox, calls hooks
through `caller`, and supervises the `process` with `supervisor`. The children that are loaded
together are forks of one `template`, which at a start is a fork of the daemon (`first_template`).

Terms:

- Over the bridge, either end can *tell* (call and forget) or *ask* (get a Deferred). Only the child
  can also block for a result, with `call` and `get`.
- Each end offers one *root* object, which the other end has as `bridge.other`.
- Plain values are copied. Any other object is *lent*: it travels as a number, and the other end
  uses it through a proxy.

A new member of the plugins' `Agent` needs no code here if it follows these rules:

- It uses only public members of the daemon's `Agent` and of its features.
- What is to be copied is built in, or a Struct, NamedTuple, dataclass, Enum or exception of serfd.
  Any other object arrives as a proxy, as does one whose class has `eq=False`. Each access to a
  proxy waits for the daemon.
- A function that it passes to the daemon is a listener: the daemon never waits for its result.
- A method that takes a listener returns a Deferred, or the function that ends the calls.
- Any other method whose effect must end with the child returns a `Retraction`.
"""
