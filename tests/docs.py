"""Read the documentation's pages and code examples."""

import re
import shlex
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGES = sorted(
    [
        *ROOT.glob("*.md"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("deploy/*.md"),
        ROOT / "tests/README.md",
    ]
)
INDONESIAN_PAGES = [page for page in PAGES if page.parent.name == "id" or ".id." in page.name]
ENGLISH_PAGES = [page for page in PAGES if page not in INDONESIAN_PAGES]
DEPLOYMENT_PAGES = [
    "docs/how-to/deployment.md",
    "docs/how-to/cloud.md",
    "docs/how-to/nginx.md",
    "docs/how-to/run-once.md",
    "docs/reference/nodes.md",
]


def code_blocks(page: str | Path, language: str, prefix: str = "") -> list[str]:
    """Return the page's code blocks in ``language`` that start with ``prefix``."""
    blocks = re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return [block for block in map(textwrap.dedent, blocks) if block.startswith(prefix)]


def deployment_recipes(language: str, prefix: str = "") -> list[str]:
    """Return the matching code blocks of all the pages on deploying a node."""
    return [block for page in DEPLOYMENT_PAGES for block in code_blocks(page, language, prefix)]


def example(page: str, comment: str) -> str:
    """Return the page's first Python block whose first line is ``# comment``."""
    return code_blocks(page, "python", f"# {comment}\n")[0]


def schedulerctl_calls(page: str | Path) -> list[list[str]]:
    """Return the arguments of each ``schedulerctl`` call in the page's shell blocks."""
    script = "".join(code_blocks(page, "sh")).replace("\\\n", " ")
    calls = re.findall(r"schedulerctl ([^|)>\n]+)", script)
    return [shlex.split(call, comments=True) for call in calls]
