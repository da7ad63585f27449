"""Serves Serf's RPC protocol, and serfd's additions to it.

Words:

    session  a client's connection, as a command sees it
    record   a message that follows a reply, such as an event of a stream
    right    a client's access level. A client is *trusted* once it has any.
    rules    the settings `rpc_anonymous` and `rpc_users`, which give rights by a client's user
    slot     room for one connection
    source   what clients are counted by: an IPv4 address, an IPv6 /64 network, or this machine
"""
