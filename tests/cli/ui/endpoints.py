"""Reads the endpoints of the live page without a browser."""

from typing import Any

from paxos_ray import testing
from paxos_ray.cli.ui.live import live_endpoints


class Page:
    """Asks the endpoints, and puts tables into a short form."""

    def __init__(self, island: testing.LocalIsland) -> None:
        self.client = island.another_client()
        self._endpoints = live_endpoints(lambda: ["shop"], lambda _: self.client)

    def objects(self, search: str = "", kind: str = "", start: str = "") -> Any:
        return self._endpoints["objects"]("shop", search, kind, start)

    def sheet(self, name: str, **parameters: str) -> Any:
        response = self._endpoints["sheet"]("shop", name, **parameters)
        if "problem" in response:
            raise LookupError(response["problem"])
        sheet = response["sheet"]
        return {**sheet["facts"], **{table["title"]: table for table in sheet["tables"]}}

    def rows(self, name: str, title: str, **parameters: str) -> list[list[str]]:
        return rows_of(self.sheet(name, **parameters)[title])

    def all_pages(self, name: str, title: str, **parameters: str) -> list[str]:
        """The first column of all pages."""
        table = self.sheet(name, **parameters)[title]
        column = [row[0] for row in rows_of(table)]
        if table["next"] is None:
            return column
        cursor = table["cursor"].replace("from", "start")
        return column + self.all_pages(name, title, **{**parameters, cursor: table["next"]})


def rows_of(table: Any) -> list[list[str]]:
    def text(cell: Any) -> str:
        if type(cell) is dict and "offer" in cell:
            return cell["offer"]["label"]
        return (
            cell if type(cell) is str else cell.get("summary") or cell.get("text") or cell["code"]
        )

    return [list(map(text, row)) for row in table["rows"]]
