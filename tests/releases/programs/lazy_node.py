"""`lazy_node.py DIRECTORY ADDRESS WORD` adds a word to a text, makes a snapshot, and prints the text."""

import asyncio
import io
import sys
from pathlib import Path

from pyraft.host import Host, HostOptions


class Document:
    """Like an image of Pillow, it copies a file that cannot seek, and reads any other when it is first used."""

    def __init__(self, file):
        self.file = file if file.seekable() else io.BytesIO(file.read())
        self.text = None

    def load(self):
        if self.text is None:
            self.file.seek(0)
            self.text = bytearray(self.file.read())
        return self.text


class Capture:
    def __init__(self, text):
        self.text = text

    def write(self, writer):
        with writer.open("text") as file:
            file.write(self.text)

    def close(self):
        pass


class Editor:
    def __init__(self):
        self.document = Document(io.BytesIO())

    def apply(self, requests):
        for request in requests:
            self.document.load().extend(request.data)
        return [b""] * len(requests)

    def capture(self):
        return Capture(bytes(self.document.load()))

    def install_files(self, reader):
        with reader.open("text") as file:
            self.document = Document(file)


async def main(directory, address, word):
    options = HostOptions(cluster="c", node=1, founders={1: address}, data_dir=Path(directory), tick_seconds=0.03)
    async with await Host.open(options) as host:
        group = await host.open_group("text", editor := Editor())
        await group.propose(word.encode())
        await group.snapshot()
    print(editor.document.load().decode())


asyncio.run(main(*sys.argv[1:]))
