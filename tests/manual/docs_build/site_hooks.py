"""The hooks of mkdocs.yml. They add text from outside docs/, adapt links, and make the search work without a server."""

import json
import logging
import posixpath
import re
import sys
from pathlib import Path

from generate_docs import ROOT, filled
from mkdocs.structure.files import File

LOG = logging.getLogger("mkdocs.hooks")  # A warning fails the strict build.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\[(?P<label>[^\[\]]*)\]\((?P<path>[^)\s:#]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL)
"""Matches a relative link, or code, in which nothing is a link."""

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


def on_startup(**_):
    """Let the generators import the checkout, which is not installed where the site is built."""
    sys.path.insert(0, str(ROOT))


def on_files(files, *, config):
    """Add each guide `examples/NAME/FILE.md` as `examples/NAME/FILE.html`."""
    for guide in sorted(ROOT.glob("examples/*/*.md")):
        path = guide.relative_to(ROOT)
        page = path.with_suffix(".html").as_posix()
        files.append(File(path.as_posix(), str(ROOT), config.site_dir, use_directory_urls=False, dest_uri=page))
    return files


def on_page_markdown(markdown, *, page, files, **_):
    """Show the README as the first page, fill the generated blocks, and adapt the checkout's links to the site."""
    folder = Path(page.file.abs_src_path).parent.relative_to(ROOT).as_posix()
    if page.file.src_uri == "index.md":
        folder, markdown = ".", (ROOT / "README.md").read_text(encoding="utf-8")
    return CODE_OR_LINK.sub(
        lambda match: _for_site(match, folder, page.file, files) if match["path"] else match[0], filled(markdown)
    )


def _for_site(link, folder, source, files):
    """Return a link to the target's place on the site, or its path as code if the site does not contain it.

    A link such as `pyraft/io/storage.py#pyraft.io.SqliteStorage` leads to the docstring: in a checkout to its file,
    and on the site to the API's page.
    """
    target = posixpath.normpath(posixpath.join(folder, link["path"]))
    if not (ROOT / target).exists():
        LOG.warning("%s links to %s, which does not exist", source.src_uri, target)
    if target.endswith(".py") and link["anchor"]:
        return f"[{link['label']}][{link['anchor'][1:]}]"
    if file := files.get_file_from_path("index.md" if target == "README.md" else target.removeprefix("docs/")):
        path = posixpath.relpath(file.src_uri, posixpath.dirname(source.src_uri) or ".")
        return f"[{link['label']}]({path}{link['anchor'] or ''})"
    name = link["label"].strip("`")
    return f"`{name}`" if target.endswith(name) else f"{link['label']} (`{target}`)"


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
