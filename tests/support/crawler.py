"""Discover the pages of the web UI by following links, so that the tests cover a new page without being told."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Hashable, Iterable, Iterator
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote, urldefrag, urlencode, urljoin, urlsplit

import httpx
from bs4 import BeautifulSoup
from fastapi.routing import iter_route_contexts

from warrener.model.ids import is_run_id
from warrener_services.gateway.web.app import get_web_app

_ADDRESS_ATTRIBUTES = ("href", "src", "action", "formaction", "data-redirect")
_PAGES_PER_KIND = 2


@dataclass(frozen=True)
class Visit:
    """A request of the crawler.

    Attributes:
        path: The path without the base path, and the query string.
        route: The pattern of the web UI's route, such as `/runs/{run}`, or an empty string for other addresses.
        source: The path of the page that links here.
        response: The response. A redirect counts as a link, and is not followed.
        document: The parsed page, if it is one.
    """

    path: str
    route: str
    source: str
    response: httpx.Response
    document: BeautifulSoup | None

    def iter_addresses(self) -> Iterator[str]:
        """Yield the absolute form of each address that the response refers to."""
        if self.response.is_redirect:
            yield urljoin(str(self.response.url), self.response.headers["location"])
        for element in self.document.find_all() if self.document else ():
            for name in _ADDRESS_ATTRIBUTES:
                if element.has_attr(name):
                    yield urljoin(str(self.response.url), element[name])

    def iter_links(self) -> Iterator[str]:
        """Yield the addresses that a browser would request with GET: links, files, and the targets of plain forms."""
        here = str(self.response.url)
        if self.document is None:
            yield from self.iter_addresses()
            return
        # A sandboxed frame shows what a job has written, which is not one of our pages.
        for element in self.document.select("[href], [src]:not([sandbox])"):
            yield urldefrag(urljoin(here, element.get("href") or element.get("src") or "")).url
        for form in self.document.select("form[action]:not([data-method], [method=dialog])"):
            query = urlencode([(field["name"], field.get("value", "")) for field in form.select("[type=hidden][name]")])
            for action in (form["action"], *(button["formaction"] for button in form.select("[formaction]"))):
                yield urlsplit(urljoin(here, action))._replace(query=query).geturl()


def list_routes() -> list:
    """Return the web UI's GET routes, in the order in which they are matched."""
    return [route for route in iter_route_contexts(get_web_app().routes) if "GET" in route.methods]


def crawl(
    http: httpx.Client, base_url: str, start: Iterable[str], *, runs: Collection[str], exhaustive: Collection[str]
) -> list[Visit]:
    """Follow the links below `base_url`, breadth first.

    There are far too many pages to request them all, so it requests only a few of each kind. Two pages are of the same
    kind if they have the same route, view and names of query parameters, and do not belong to different `runs`.

    Args:
        http: A client that is logged in.
        base_url: The address of the UI.
        start: The paths to start from.
        runs: The IDs of the runs that are worth a visit of their own.
        exhaustive: The IDs of the runs whose tasks and files are all requested.
    """
    routes, visits, kinds = list_routes(), list[Visit](), Counter[Hashable]()
    queue = deque((path, "") for path in start)
    seen = {path for path, _ in queue}
    while queue:
        path, source = queue.popleft()
        address = urlsplit(path)
        route = next((route.path for route in routes if route.path_regex.match(unquote(address.path))), "")
        query, segments = dict(parse_qsl(address.query)), address.path.split("/")
        run = next(filter(is_run_id, segments), None)
        is_distinct = run is None or run in exhaustive  # There are only a few workflows, workers and static files.
        kind = (
            address.path if is_distinct and not query else route or len(segments),
            run if run in exhaustive or (route and run in runs and query.keys() <= {"view"}) else None,
            query.get("view"),
            frozenset(query),
        )
        kinds[kind] += 1
        if kinds[kind] > _PAGES_PER_KIND:
            continue
        response = http.get(base_url + path, headers={"Accept": "text/html"})
        is_page = bool(route) and response.headers.get("content-type", "").startswith("text/html")
        visit = Visit(path, route, source, response, BeautifulSoup(response.text, "html.parser") if is_page else None)
        visits.append(visit)
        for link in visit.iter_links():
            if link.startswith(f"{base_url}/") and (target := link.removeprefix(base_url)) not in seen:
                seen.add(target)
                queue.append((target, path))
    return visits


def choose_representatives(pages: Iterable[Visit], marker: str) -> list[Visit]:
    """Return few pages that together have every route, every view, and every combination of element and class.

    For each route and view, they also include a page that shows the text `marker`, if there is one.
    """

    def list_features(page: Visit) -> set[Hashable]:
        view = (page.route, dict(parse_qsl(urlsplit(page.path).query)).get("view"))
        elements = {(element.name, name) for element in page.document.find_all() for name in element.get("class", [""])}
        return {view, (*view, marker) if marker in page.document.get_text() else view, *elements}

    candidates = [(page, list_features(page)) for page in pages]
    missing, chosen = set().union(*(features for _, features in candidates)), []
    while missing:
        page, features = max(candidates, key=lambda candidate: len(candidate[1] & missing))
        chosen.append(page)
        missing -= features
    return chosen
