"""Sample values for messages about services."""

import msgpack

ROW = ["w1", "web", 80, "::1", ["t"], {"a": "1", "b": "2"}, 3, ["c"]]
DEFINITIONS = msgpack.packb([ROW, ["d", "db", 0, "", [], {}, 1, []]])
