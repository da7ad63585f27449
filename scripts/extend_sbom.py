"""Add components to an SBOM in CycloneDX's format: `extend_sbom.py SBOM COMPONENTS`."""

import json
import sys
from pathlib import Path


def extend(sbom_file: Path, components_file: Path) -> None:
    """Append the list in `components_file` to the components in `sbom_file`."""
    sbom = json.loads(sbom_file.read_bytes())
    sbom["components"] += json.loads(components_file.read_bytes())
    sbom_file.write_text(json.dumps(sbom, indent=2, sort_keys=True) + "\n")


if __name__ == "__main__":
    extend(Path(sys.argv[1]), Path(sys.argv[2]))
