"""Serves Serf's RPC protocol, and serfd's additions to it.

Words:

    record   a message that follows a reply, such as an event of a stream
    right    a client's access level. A client is *trusted* once it has any.
    slot     room for one connection
    source   what clients are counted by: an IPv4 address, an IPv6 /64 network, or this machine
"""
