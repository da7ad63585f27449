"""Small wheels for tests of `serfctl plugin install`. As a program, it writes those of test-deb."""

import sys
import sysconfig
import zipfile
from pathlib import Path

PLATFORM = sysconfig.get_platform().replace("-", "_")
_GREETING = """
import greeting_words, h11
from serfd.hooks import hookimpl

@hookimpl
def query(query):
    return f"VERSION {greeting_words.WORD}" if query.name == "greeting" else None
"""


def wheel(folder, name, version, modules, *, needs=(), plugin="", tag="py3-none-any"):
    """Write a wheel with these modules, by their names; `plugin` is one of them."""
    info = f"{name}-{version}.dist-info"
    extras = "Provides-Extra: more\n" if any("extra" in each for each in needs) else ""
    files = {f"{module}.py": text for module, text in modules.items()} | {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{extras}"
        + "".join(f"Requires-Dist: {each}\n" for each in needs),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n",
        f"{info}/entry_points.txt": f"[serfd.plugins]\n{plugin} = {plugin}\n" if plugin else "",
        f"{info}/RECORD": "",
    }
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}-{version}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in files.items():
            archive.writestr(file, text)
    return path


def greeting(folder, version, word):
    """Write a plugin that needs h11 and a library, and that library; return the plugin's wheel."""
    wheel(folder, "greeting_words", version, {"greeting_words": f"WORD = {word!r}"})
    modules = {"greeting": _GREETING.replace("VERSION", version)}
    needs = ["h11", "greeting-words"]
    return wheel(folder, "serfd_greeting", version, modules, needs=needs, plugin="greeting")


if __name__ == "__main__":
    top = Path(sys.argv[1])
    greeting(top / "1", "1", "hello")
    greeting(top / "2", "2", "welcome")
    wheel(top / "conflict", "serfd_old", "1", {"old": ""}, needs=["h11<0.9"])
    # Like a compiled library, this one has a wheel for only one version of Python.
    greeting(top / "compiled", "3", "")
    (top / "compiled/greeting_words-3-py3-none-any.whl").unlink()
    minor = sys.version_info.minor
    words = {"greeting_words": f"WORD = 'python3.{minor}'"}
    wheel(top / "compiled", "greeting_words", "3", words, tag=f"cp3{minor}-cp3{minor}-{PLATFORM}")
