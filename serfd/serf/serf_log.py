"""The log of the Serf layer. Lines that strangers can cause are written at a limited rate."""

from serfd.context import Log

SerfLog = Log
