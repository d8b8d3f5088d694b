"""Writes mdBook's sources to the directory given as the argument. Pages keep their repository paths.

docs/README.md is the only list of pages. Its headings and its links without an anchor become the navigation.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path

import routes

ROOT = Path(__file__).resolve().parents[2]
INDEX = Path("docs/README.md")
# The first two alternatives skip code, which can look like a link.
LINK = re.compile(r"(?s:```.*?```)|`[^`\n]*`|\[(?P<text>[^][]*)\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)]*)?\)")
# The first page of each module, below api/LANGUAGE.
LIBRARIES = {
    "Python": {
        name: f"{name.replace('.', '/')}.html"
        for name in ("plumeria", "plumeria.sql", "plumeria.testing", "plumeria.pytest_plugin", "plumeria.otel")
    },
    "Node": {"plumeria": "modules/index.html"}
    | {f"plumeria/{name}": f"modules/{name}.html" for name in ("sql", "testing", "otel")},
    "Go": {
        name: f"{name}.md"
        for name in ("plumeria", "plumeriatest", "plumeriaotel", "pgxfence", "gormfence", "sqlxfence")
    },
    "Java": {"plumeria": "client/allclasses-index.html"}
    | {f"plumeria-{name}": f"{name}/allclasses-index.html" for name in ("junit", "spring-boot-starter")},
    "Rust": {name: f"{name.replace('-', '_')}/index.html" for name in ("plumeria", "lock-client", "lock-journal")},
}


def main(out: Path) -> None:
    parts = read_index()
    pages = [Path("README.md"), INDEX, *(page for part in parts.values() for page in part)]
    for file in (ROOT / "docs").rglob("*.md"):
        if file.relative_to(ROOT) not in pages:
            sys.exit(f"{INDEX} must list {file.relative_to(ROOT)}")

    texts = {page: (ROOT / page).read_text() for page in pages}
    texts[Path("api/http.md")] = routes.page(json.loads((ROOT / "lockctl/http/openapi.json").read_text()))
    for page, text in texts.items():
        text = with_site_links(page, text, pages, out)
        if page.parent.name == "clients" and page.stem in ("http", *map(str.lower, LIBRARIES)):
            text = text.replace("\n", f"\n\n[API reference](../../api/{page.stem}.md)\n", 1)
        new_file(out / in_site(page)).write_text(text)

    summary = ["# Summary", "[Overview](index.md)", f"[Contents]({in_site(INDEX)})"]
    for heading, part in parts.items():
        summary.append(f"# {heading}")
        summary += [f"- [{re.findall(r'(?m)^# (.*)', texts[page])[0]}]({in_site(page)})" for page in part]
        if heading == "Reference":
            summary += ["# API", *write_api_pages(out), "- [HTTP routes](api/http.md)"]
    (out / "SUMMARY.md").write_text("\n\n".join(summary) + "\n")


def read_index() -> dict[str, list[Path]]:
    """Returns the pages below each heading. A page with several links belongs to the last one."""
    headings: dict[Path, str] = {}
    for section in (ROOT / INDEX).read_text().split("\n## ")[1:]:
        for link in LINK.finditer(section):
            if link["path"] and link["path"].endswith(".md") and not link["anchor"]:
                page = resolve(INDEX, link["path"])
                headings.pop(page, None)
                headings[page] = section.splitlines()[0]
    return {heading: [page for page in headings if headings[page] == heading] for heading in headings.values()}


def with_site_links(page: Path, text: str, pages: list[Path], out: Path) -> str:
    """Rewrites a page's links, and copies the images and source files that they point to."""

    def adapt(link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        target = resolve(page, link["path"])
        if (ROOT / target).is_dir():
            return link["text"] if str(target) in link["text"] else f"{link['text']} (`{target}`)"
        if target.suffix != ".md":
            shutil.copyfile(ROOT / target, new_file(out / in_site(target)))
        elif target not in pages:
            sys.exit(f"{INDEX} must list {target}, because {page} links to it")
        return f"[{link['text']}]({os.path.relpath(in_site(target), page.parent)}{link['anchor'] or ''})"

    return LINK.sub(adapt, text)


def write_api_pages(out: Path) -> list[str]:
    """Writes a page listing each library's modules. Returns the navigation lines."""
    summary = []
    for language, modules in LIBRARIES.items():
        directory = language.lower()
        summary.append(f"- [{language} API](api/{directory}.md)")
        text = f"# {language} API\n\n[The guide](../docs/clients/{directory}.md) shows how to use the library. "
        if (out / "api" / directory).exists():
            own_search = "" if language == "Go" else " They have their own search. The manual's search omits them."
            text += f"These pages describe each public item.{own_search}\n\n"
            for name, file in modules.items():
                text += f"- [`{name}`]({directory}/{file})\n"
                if file.endswith(".md"):
                    summary.append(f"  - [{name}](api/{directory}/{file})")
        else:
            text += "This copy of the site was built without its API.\n"
        (out / f"api/{directory}.md").write_text(text)
    return summary


def resolve(page: Path, link: str) -> Path:
    target = (ROOT / page.parent / link).resolve()
    if not target.exists() or not target.is_relative_to(ROOT):
        sys.exit(f"{page} links to {link}, which is not in the repository")
    return target.relative_to(ROOT)


def in_site(file: Path) -> Path:
    if file.name == "README.md":
        return file.with_name("index.md")
    # With .txt, a browser shows a source file instead of saving it.
    return file if file.suffix in (".md", ".svg", ".png", ".json", ".txt") else Path(f"{file}.txt")


def new_file(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


if __name__ == "__main__":
    main(Path(sys.argv[1]))
