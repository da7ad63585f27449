"""The launcher's file to run: `python -I -S start.py LIBRARIES USER LOCK_FILE CONFIG…`.

With those options, Python reads no variable and no `.pth` file, and finds only its own library.
LIBRARIES has the directories of serfd's libraries, separated by colons. `launcher.main` describes
the other arguments.
"""

import gc
import os
import sys

lazy from serfd.system.run_as import launcher

_DEPTH = 4
"""The steps from this file up to the directory that contains the package `serfd`."""


def _main() -> None:
    gc.disable()  # imports leave hardly any garbage, and the process serves one request
    libraries, user, lock_file, *config = sys.argv[1:]
    home = os.path.normpath(os.path.join(__file__, *[os.pardir] * _DEPTH))
    sys.path += dict.fromkeys([home, *libraries.split(":")])
    launcher.main(user, lock_file, config)
    os._exit(0)


if __name__ == "__main__":
    _main()
