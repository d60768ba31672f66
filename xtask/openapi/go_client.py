"""Generates a Go client, and runs client_test.go against the sample data of run.py. check-go calls this."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from run import DESCRIPTION, ENVIRONMENT, HERE, create_types, node, store_samples


def main() -> int:
    manual = (HERE.parents[1] / "docs/using/http.md").read_text()
    generate = manual[manual.index("openapi-generator-cli generate") :].split("```")[0]

    with tempfile.TemporaryDirectory() as folder, node(Path(folder)) as addresses:
        url = f"http://{addresses['http']}"
        create_types(addresses["admin"])
        store_samples(url)

        shutil.copy(DESCRIPTION, folder)
        shutil.copy(HERE / "client_test.go", folder)
        Path(folder, "go.mod").write_text("module shop\n\ngo 1.23\n")
        subprocess.run(["sh", "-ec", generate], cwd=folder, stdout=subprocess.DEVNULL, check=True)

        environment = ENVIRONMENT | {"RONDEL_URL": url, "CGO_ENABLED": "0"}
        command = ["go", "test", "-trimpath", "-vet=off", "-count=1", ".", "./rondel/..."]
        return subprocess.run(command, cwd=folder, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
