"""The hooks of mkdocs.yml. They add the examples' guides, adapt links, and make the search work without a server."""

import json
import logging
import posixpath
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).parents[2]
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


def on_files(files, *, config):
    """Add each guide `examples/NAME/FILE.md` as `examples/NAME/FILE.html`."""
    for guide in sorted(ROOT.glob("examples/*/*.md")):
        path = guide.relative_to(ROOT)
        page = path.with_suffix(".html").as_posix()
        files.append(File(path.as_posix(), str(ROOT), config.site_dir, use_directory_urls=False, dest_uri=page))
    return files


def on_page_markdown(markdown, *, page, files, **_):
    """Drop an API page's links to the source, and adapt the other links, which are written for the checkout."""
    markdown = re.sub(r"<!-- generated: sources -->.*<!-- end: sources -->", "", markdown, flags=re.DOTALL)
    return CODE_OR_LINK.sub(lambda match: _for_site(match, page.file, files) if match["path"] else match[0], markdown)


def _for_site(link, source, files):
    """Return a link to the target's place on the site, or its path as code if the site does not contain it."""
    folder = Path(source.abs_src_path).parent.relative_to(ROOT).as_posix()
    target = posixpath.normpath(posixpath.join(folder, link["path"]))
    if not (ROOT / target).exists():
        LOG.warning("%s links to %s, which does not exist", source.src_uri, target)
    if file := files.get_file_from_path(target.removeprefix("docs/")):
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
