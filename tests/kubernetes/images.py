"""Builds images of one layer without a container engine, and loads them into containerd."""

import hashlib
import io
import json
import os
import platform
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path

REPOSITORY = "images.test/keyval"

# As in docker/Dockerfile, except for client.protected: the chart always sets a password, so it has no effect.
USER = 6234
NODE_CONFIG = {
    "Entrypoint": ["keyval"],
    "Cmd": ["node"],
    "User": f"{USER}:{USER}",
    "WorkingDir": "/var/lib/keyval",
    "Env": ["PATH=/usr/local/bin:/bin", "KEYVAL__NODE__DATA_DIR=/var/lib/keyval/data"],
}


def load_pause() -> None:
    """Loads the image that holds a pod's namespaces."""
    busybox = Path(os.environ["PROGRAMS"], "debian/bin/busybox")
    config = {"Entrypoint": ["/bin/sleep", "2147483647"], "User": "65535:65535"}
    load("images.test/pause:1", config, {"bin/sleep": busybox.read_bytes()})


def load_keyval(tag: str, binary: Path) -> None:
    """Loads an image with this binary, and the host's shell and C library."""
    with tempfile.NamedTemporaryFile() as stripped:
        subprocess.run(["strip", "-o", stripped.name, binary], check=True)
        program = Path(stripped.name).read_bytes()
    files = {
        "usr/local/bin/keyval": program,
        "bin/sh": Path("/bin/sh").read_bytes(),
        "etc/passwd": f"keyval:x:{USER}:{USER}::/var/lib/keyval:/bin/sh\n".encode(),
        "etc/nsswitch.conf": b"hosts: files dns\n",
    }
    linked = subprocess.check_output(["ldd", binary, "/bin/sh"], text=True)
    for library in re.findall(r"/(\S+) \(0x", linked):
        files[library] = Path("/", library).read_bytes()
    load(f"{REPOSITORY}:{tag}", NODE_CONFIG, files)


def load(name: str, config: dict[str, object], files: dict[str, bytes]) -> None:
    layer = archive(files)
    image = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    saved = {
        "layer.tar": layer,
        "config.json": json.dumps(image).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    command = ["ctr", "--namespace", "k8s.io", "images", "import", "-"]
    subprocess.run(command, input=archive(saved), stdout=subprocess.DEVNULL, check=True)


def archive(files: dict[str, bytes]) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.mode = 0o755
            tar.addfile(entry, io.BytesIO(content))
    return output.getvalue()
