"""Sends bf16 weights after each step of a training loop, and loads them on other machines.

python training.py train policy 100    # on the trainer
python training.py load policy 100     # on each machine that uses the weights

A small step changes few bf16 values, so each version after the first travels as a patch. numpy has
no bf16, so the values are kept as their 16 bits. With PyTorch, use `save_file` and `load_file` of
`safetensors.torch` on `model.to(torch.bfloat16).state_dict()` instead.
"""

import sys
import tempfile
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from safetensors.numpy import load_file, save_file

import strew

FILE = "policy.safetensors"
SHAPE = (1024, 1024)
LEARNING_RATE = 1e-7


def to_bf16(values: NDArray[np.float32]) -> NDArray[np.uint16]:
    """A bf16 number is the upper half of a float32."""
    return (values.view(np.uint32) >> 16).astype(np.uint16)


def to_float32(bits: NDArray[np.uint16]) -> NDArray[np.float32]:
    return (bits.astype(np.uint32) << 16).view(np.float32)


def train(name: str, steps: int) -> None:
    """Push the weights as NAME:STEP after each step."""
    random = np.random.default_rng(1)
    weights = random.normal(0.0, 0.02, SHAPE).astype(np.float32)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, FILE)
        for step in range(1, steps + 1):
            gradient = random.normal(0.0, 1.0, SHAPE).astype(np.float32)  # from your model
            weights -= LEARNING_RATE * gradient
            save_file({"layer": to_bf16(weights)}, path)
            pushed = strew.push(path, f"{name}:{step}")
            sent_bytes = pushed.new_bytes - pushed.saved_bytes
            print(f"{pushed.reference}: sent {sent_bytes} of {pushed.size_bytes} bytes", flush=True)


def load(name: str, steps: int) -> None:
    """Load the newest weights until the last step. A slow machine skips versions."""
    path = None
    while path is None or path.reference != f"{name}:{steps}":
        with strew.wait_for(f"{name}:*", after=path) as path:
            layer = to_float32(load_file(path)["layer"])
        print(f"{path.reference}: sum {layer.sum(dtype=np.float64):.6f}", flush=True)


if __name__ == "__main__":
    {"train": train, "load": load}[sys.argv[1]](sys.argv[2], int(sys.argv[3]))
