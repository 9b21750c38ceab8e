"""Builds programs with the client libraries of examples/."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
BUILT = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "failover-probes"
JAVA = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Duser.home={home} -cp target/classes:target/dependency/*"
PIP = "python3 -m venv .venv && .venv/bin/pip install -q --disable-pip-version-check -r requirements.txt"
MAVEN = "mkdir -p src/main/java && mv *.java src/main/java && mvn -q -B"


@dataclass(frozen=True)
class Client:
    title: str
    # The project in examples/ whose dependencies the program has.
    example: str
    sources: str
    build: str
    run: str


def shell(commands: str, directory: Path | None = None) -> None:
    subprocess.run(["bash", "-ec", commands], cwd=directory, stdout=sys.stderr, check=True)


def build(name: str, client: Client) -> None:
    project = BUILT / name
    project.mkdir(parents=True, exist_ok=True)
    files = sorted(file for file in (ROOT / "examples" / client.example).iterdir() if file.is_file())
    files += [HERE / source for source in client.sources.split()]
    inputs, built = client.build + "".join(file.read_text() for file in files), project / "built-from"
    if not built.exists() or built.read_text() != inputs:
        # Maven would leave the jars of an earlier version on the class path.
        shutil.rmtree(project / "target/dependency", ignore_errors=True)
        for file in files:
            shutil.copy(file, project)
        shell(client.build, project)
        built.write_text(inputs)
