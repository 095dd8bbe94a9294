"""The hooks of mkdocs.yml. They drop links to the source, and make the search work without a web server."""

import json
import re
from pathlib import Path

WORKER_FROM_DISK = """\
if (location.protocol === "file:") {
  const source = new Blob([%s], {type: "text/javascript"});
  window.Worker = class extends Worker {
    constructor() {
      super(URL.createObjectURL(source));
    }
  };
}
"""
"""Starts the theme's only worker, the search, from a copy of its source."""


def on_page_markdown(markdown, **_):
    """Drop an API page's links to the source, which the site does not contain."""
    return re.sub(r"<!-- generated: sources -->.*<!-- end: sources -->", "", markdown, flags=re.DOTALL)


def on_post_build(*, config):
    """Wrap the search index and the search worker in scripts, since a page on the disk may load neither directly.

    The theme's `offline` plugin serves the same purpose, but its pages load a script from the network.
    """
    site = Path(config.site_dir)
    index = (site / "search/search_index.json").read_text(encoding="utf-8")
    (site / "search/search_index.js").write_text(f"var __index = {index}", encoding="utf-8")
    (worker,) = site.glob("assets/javascripts/workers/*.js")
    source = json.dumps(worker.read_text(encoding="utf-8"))
    (site / "search/worker_from_disk.js").write_text(WORKER_FROM_DISK % source, encoding="utf-8")
