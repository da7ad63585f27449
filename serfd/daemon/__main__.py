"""`python -m serfd.daemon`."""

import sys

from serfd.daemon.main import main

if __name__ == "__main__":
    status = main(sys.argv[1:])
    # Not at the top, where it would delay the daemon's RPC socket.
    from serfd.daemon.stop_deadline import end_after_verdict

    end_after_verdict(status)
    sys.exit(status)
