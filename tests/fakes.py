"""Fake records, figures and tables, and a fake W&B server, to test reports without training."""

import atexit
import copy
import functools
import gzip
import json
import os
import shutil
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import wandb
from matplotlib.figure import Figure as Canvas

from unlocked.items import output
from unlocked.items.context import Context
from unlocked.items.table import Table
from unlocked.papers.run import Run
from unlocked.planning.item import Item
from unlocked.planning.plan import Plan
from unlocked.report.build import gather_context
from unlocked.report.sources import Sources
from unlocked.store import integrity, record
from unlocked.tracking import logger

SMALL = ["seeds=[0,1]", "acid.training.workers=4"]
END = {"__typename": "PageInfo", "endCursor": None, "hasNextPage": False}  # the last page of a list on W&B's server
BUILT = (
    "acid_figure_1",
    "acid_table_4",
    "forward_gradient_learning_rate",
    "forward_gradient_auxiliary_width",
    "claims_effects",
)


def load_context(item: Item, plan: Plan, results: Path) -> Context:
    """Load an item's recorded or shipped runs and return the context for its function."""
    return gather_context(item, Sources(plan, results, Path(os.devnull)))


def fake_record(run: Run, results: Path, metrics: list[str]) -> None:
    """Write a record like one from a real training, with invented results."""
    folder = integrity.folder_of(results, run)
    rows = [(step, step / 10, step / 4, 1.0, name, -1, 0.5) for step in (1, 2) for name in metrics]
    summary = {
        "run_id": folder.name,
        "config_hash": run.hash,
        "status": "diverged" if run.seed == 1 and getattr(run, "method", "") == "allreduce" else "completed",
        "metrics": dict.fromkeys(metrics, 0.5),
        "counts": {"gradients": 1234},
        "durations": {"wall_seconds": 30.0},
        "peak_memory_mb": 700.0,
        "provenance": {
            "commit": "c0ffee" * 6 + "c0ff",
            "dirty": run.seed == 1,
            "versions": {"python": "3.12.1", "torch": "2.11.0"},
            "hardware": {"processor": "Analytical Engine", "generation": "first", "cores": 2, "platform": "Linux"},
            "threads": 1,
            "seed": run.seed,
            "code": run.code,
            "data": {"name": "digits", "source": "a <b>source</b>", "checksum": "f" * 64},
            "resumed": 0,
        },
    }
    record.write(folder, run, pd.DataFrame(rows, columns=list(record.HISTORY)), summary)


def fake_files(sources: Sources, name: str) -> None:
    """Draw and write the files of a figure or table as the workflow does, with invented content."""
    item = sources.plan.item(name)
    numbers = pd.DataFrame({"x": [1, 2], "y": [0.5, 0.25]})
    canvas = Canvas(figsize=(6.8, 2.2))
    canvas.subplots().plot(numbers["x"], numbers["y"])
    cells = (("one", "96.2 ± 0.2", "1.0 < 2"), ("two & more", "–", "3.5"))
    header = (f"accuracy of {name} (%)", "n = 4", "n = 16")
    table = Table(header, cells, (False, True, True), ("A note.",), numbers=numbers)
    made = output.Figure(canvas, numbers) if item.config.kind == "figure" else table
    stem = item.stem(sources.figures, sources.plan.scale.name)
    output.save(made, stem, load_context(item, sources.plan, sources.results))


def fake_sources(folder: Path) -> Sources:
    """Return the sources of the quick plan, with fake records, and files for the items in `BUILT`."""
    built = _build_sources()
    shutil.copytree(built.results.parent, folder, dirs_exist_ok=True)
    return Sources(copy.copy(built.plan), folder / "results", folder / "figures")


@functools.cache
def _build_sources() -> Sources:
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    sources = Sources(Plan("quick", SMALL, {"wandb": "disabled"}), folder / "results", folder / "figures")
    panels = [item.config.panels for item in sources.plan.items.values()]
    plotted = {metric for own in panels for metrics in own.values() for metric in metrics}
    for name in dict.fromkeys(run for item in BUILT for run in sources.plan.item(item).runs):
        fake_record(sources.plan.runs[name], sources.results, sorted(plotted))
    for name in BUILT:
        fake_files(sources, name)
    return sources


class WandbServer:
    """A fake W&B server with the functions that runs and reports use.

    It knows the current user, projects, runs with their history, files and artifacts, and saved views (reports are
    views). Its replies contain what W&B's own clients check. `runs`, `artifacts` and `saved` hold the received data,
    keyed by id. It refuses ids that are too long, and those of `deleted` runs with the HTTP status `conflict`.
    """

    def __init__(self) -> None:
        self.address = ""
        self.entity: str | None = "team"  # the current user's
        self.projects: list[str] = []
        self.saved: dict[str, dict[str, Any]] = {}
        self.runs: dict[str, dict[str, Any]] = {}
        self.artifacts: dict[str, dict[str, Any]] = {}
        self.files: dict[str, bytes] = {}
        self.deleted: set[str] = set()
        self.conflict = 409
        self.answers = {
            "GetProjects": self.listed_projects,
            "query Runs(": self.listed_runs,
            "ProjectViews": self.listed_views,
            "query View(": self.listed_views,
            "upsertView": self.save,
            "upsertBucket": self.open_run,
            "RunResumeStatus": self.known_run,
            "createRunFiles": self.upload_files,
            "createArtifactManifest": lambda given: self.manifest("create", given["artifactID"]),
            "updateArtifactManifest": lambda given: self.manifest("update", given["artifactManifestID"]),
            "createArtifactFiles": self.upload_to_artifact,
            "commitArtifact": lambda given: {
                "commitArtifact": {"artifact": {"id": given["artifactID"], "digest": "0"}}
            },
            "createArtifact": self.open_artifact,
            "useArtifact": self.use_artifact,
            "query ArtifactType": lambda given: {"project": {"artifact": self.known_artifact(given["name"])}},
            "query ArtifactByID": lambda given: {"artifact": self.artifact(given["id"])},
            "internalId": lambda given: {
                "project": {"internalId": "1"} if given["projectName"] in self.projects else None
            },
            "viewer": lambda given: {"viewer": self.viewer()},
        }

    def answer(self, query: str, given: dict[str, Any]) -> dict[str, Any]:
        """Return the data for one GraphQL request."""
        given = given.get("input", given)
        return next((answer(given) for words, answer in self.answers.items() if words in query), {})

    def viewer(self) -> dict[str, Any]:
        return {"id": "1", "entity": self.entity, "username": "u", "email": "e", "flags": "{}", "teams": {"edges": []}}

    def listed_projects(self, given: dict[str, Any]) -> dict[str, Any]:
        more = {"__typename": "Project", "entityName": "team", "createdAt": "2026", "isBenchmark": False, "user": None}
        edges = [{"node": {"id": name, "name": name, **more}} for name in self.projects]
        return {"models": {"pageInfo": END, "edges": edges}}

    def listed_runs(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return one page of a project's runs that have a tag."""
        if given["project"] not in self.projects:
            return {"project": None}
        (tag,) = json.loads(given["filters"])["tags"]["$in"]
        first = int(given.get("cursor") or 0)
        runs = [run for run in self.runs.values() if run["project"] == given["project"] and tag in run.get("tags", ())]
        states = {None: "running", 0: "finished"}
        last = first + given["perPage"]
        nodes = [{"name": run["name"], "projectId": 1, "state": states.get(run["exit"], "failed")} for run in runs]
        nodes = [node | {"summaryMetrics": json.dumps(run["summary"])} for node, run in zip(nodes, runs, strict=True)]
        edges = [{"node": node, "cursor": str(place)} for place, node in enumerate(nodes, start=1)]
        page = {"edges": edges[first:last], "pageInfo": END | {"hasNextPage": last < len(runs)}}
        return {"project": {"runCount": len(runs), "runs": page}}

    def listed_views(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return the saved views of one type, or only those with a given name."""
        kind = given.get("viewType", "runs")
        name = given.get("viewName")
        chosen = {key: one for key, one in self.saved.items() if one["type"] == kind and name in (None, one["name"])}
        views = [{"node": one, "cursor": key} for key, one in chosen.items()]
        return {"project": {"allViews": {"edges": views, "pageInfo": END}}}

    def save(self, given: dict[str, Any]) -> dict[str, Any]:
        """Save a view, replacing the one with the same id if it exists."""
        key = given.get("id") or f"view{len(self.saved)}"
        kept = {key: given[key] for key in ("name", "displayName", "description", "type", "spec")}
        project = {"id": "1", "name": given["projectName"], "entityName": given["entityName"]}
        self.saved[key] = {"id": key, **kept, "project": project, "user": None, "createdAt": None, "updatedAt": None}
        return {"upsertView": {"view": self.saved[key], "inserted": given.get("id") is None}}

    def bucket(self, name: str) -> dict[str, Any]:
        """Return the description of a run that clients receive."""
        run = self.runs[name]
        project = {"id": "1", "name": run["project"], "entity": {"id": "1", "name": run["entity"]}}
        shown = {"id": name, "name": name, "displayName": run["displayName"], "project": project, "sweepName": None}
        return shown | {"description": None, "config": run["config"], "historyLineCount": len(run["history"])}

    def open_run(self, given: dict[str, Any]) -> dict[str, Any]:
        new = (name := given["name"]) not in self.runs
        run = self.runs.setdefault(name, {"history": [], "summary": {}, "files": {}, "exit": None, "config": None})
        run |= {key: value for key, value in given.items() if value is not None}
        run |= {"entity": given["entity"] or self.entity, "displayName": run.get("displayName", name)}
        self.projects = list(dict.fromkeys([*self.projects, run["project"]]))
        return {"upsertBucket": {"bucket": self.bucket(name), "inserted": new}}

    def known_run(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return the state of a run to a client that wants to continue it, or no model if the run is unknown."""
        if (run := self.runs.get(given["name"])) is None:
            return {"model": None}
        tail = json.dumps([json.dumps(line) for line in run["history"][-1:]])
        told = {
            "summaryMetrics": json.dumps(run["summary"]),
            "historyTail": tail,
            "eventsTail": "[]",
            "logLineCount": 0,
        }
        told |= {"eventsLineCount": 0, "tags": run.get("tags"), "wandbConfig": '{"t": 1}'}
        return {"model": {"id": "1", "name": run["project"], "bucket": self.bucket(given["name"]) | told}}

    def stream(self, name: str, sent: dict[str, Any]) -> None:
        """Store received history lines at their offset, the latest summary, and the exit code."""
        run = self.runs[name]
        for file, part in sent.get("files", {}).items():
            lines = [json.loads(line) for line in part["content"]] if file.endswith(("json", "jsonl")) else []
            if file == "wandb-history.jsonl":
                run["history"][part["offset"] : part["offset"] + len(lines)] = lines
            elif file == "wandb-summary.json":
                run["summary"] = lines[-1]
        if sent.get("complete"):
            run["exit"] = sent["exitcode"]

    def upload_files(self, given: dict[str, Any]) -> dict[str, Any]:
        files = [{"name": name, "uploadUrl": f"{self.address}/put/{given['run']}/{name}"} for name in given["files"]]
        return {"createRunFiles": {"runID": given["run"], "uploadHeaders": [], "files": files}}

    def known_artifact(self, name: str) -> dict[str, Any] | None:
        """Return the artifact that a client requests as `name:latest`, or None if it does not exist."""
        names = [own["name"] for own in self.artifacts.values()]
        return self.artifact(f"artifact{names.index(own)}") if (own := name.partition(":")[0]) in names else None

    def open_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        key = f"artifact{len(self.artifacts)}"
        self.artifacts[key] = {"files": [], "used_by": []} | {
            "name": (given.get("artifactCollectionNames") or [given.get("artifactCollectionName")])[0],
            "type": given["artifactTypeName"],
            "run": given["runName"],
            "metadata": json.loads(given.get("metadata") or "{}"),
        }
        made = {"id": key, "state": "PENDING", "artifactSequence": {"id": key, "latestArtifact": None}}
        return {"createArtifact": {"artifact": made}}

    def place(self, artifact: str, name: str) -> dict[str, Any]:
        """Return the description of an artifact's file, with the address to which clients upload it."""
        url = f"{self.address}/put/{artifact}/{name}"
        shown = {"id": name, "name": name, "displayName": name, "storagePath": None, "uploadMultipartUrls": None}
        return shown | {"uploadUrl": url, "uploadHeaders": [], "artifact": {"id": artifact}}

    def manifest(self, what: str, artifact: str) -> dict[str, Any]:
        found = {"id": artifact, "file": self.place(artifact, "wandb_manifest.json")}
        return {f"{what}ArtifactManifest": {"artifactManifest": found}}

    def upload_to_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        edges = []
        for file in given["artifactFiles"]:
            self.artifacts[file["artifactID"]]["files"].append(file["name"])
            edges.append({"node": self.place(file["artifactID"], file["name"])})
        return {"createArtifactFiles": {"files": {"edges": edges}}}

    def use_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        self.artifacts[given["artifactID"]]["used_by"].append(given["runName"])
        return {"useArtifact": {"artifact": {"id": given["artifactID"], "digest": "0"}}}

    def artifact(self, key: str) -> dict[str, Any]:
        """Return the description of an artifact that clients receive."""
        own = self.artifacts[key]
        empty = dict.fromkeys(("description", "updatedAt", "historyStep", "commitHash"))
        project = {"id": "1", "internalId": "1", "name": "unlocked", "entity": {"id": "1", "name": "team"}}
        sequence = {"__typename": "ArtifactSequence", "id": key, "name": own["name"], "project": project}
        shown = {"id": key, "artifactSequence": sequence, "versionIndex": 0, "artifactType": {"name": own["type"]}}
        shown |= {"metadata": json.dumps(own["metadata"]), "ttlDurationSeconds": -2, "ttlIsInherited": False, "size": 1}
        shown |= {"tags": [], "aliases": [], "state": "COMMITTED", "digest": "0", "fileCount": 1, "createdAt": "2026"}
        return {"__typename": "Artifact"} | empty | shown

    def delete_runs(self) -> None:
        """Delete all runs, as a user does in the browser. Their ids stay taken."""
        self.deleted |= {*self.runs}
        self.runs.clear()

    def reply(self, path: str, content: bytes) -> tuple[int, dict[str, Any]]:
        """Return the HTTP status and the reply for a request."""
        asked = json.loads(content) if path == "/graphql" else {"query": ""}
        name = (asked["variables"].get("name") or "") if "upsertBucket" in asked["query"] else ""
        if name in self.deleted:
            message = f"run team/unlocked/{name} was previously created and deleted; try a new run name"
            return self.conflict, {"errors": [{"message": message}]}
        if len(name) > 64:
            return 400, {"errors": [{"message": "64 limit exceeded for Name"}]}
        return 200, self.take(path, content)

    def take(self, path: str, content: bytes) -> dict[str, Any]:
        """Process the content of a request to a path, and return the reply."""
        if path == "/graphql":
            asked = json.loads(content)
            return {"data": self.answer(asked["query"], asked.get("variables") or {})}
        if path.endswith("/file_stream"):
            self.stream(path.split("/")[-2], json.loads(content))
        elif path.startswith("/put/"):
            self.files[path.removeprefix("/put/")] = content
        return {}


@contextmanager
def wandb_server() -> Iterator[tuple[str, WandbServer]]:
    """Run a fake W&B server in a thread of this process; yields its address and the `WandbServer`."""
    fake = WandbServer()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            content = self.rfile.read(int(self.headers.get("content-length") or 0))
            if self.headers.get("content-encoding") == "gzip":
                content = gzip.decompress(content)
            status, answer = fake.reply(self.path, content)
            reply = json.dumps(answer).encode()
            self.send_response(status)
            for key, value in (("content-type", "application/json"), ("content-length", str(len(reply)))):
                self.send_header(key, value)
            self.end_headers()
            self.wfile.write(reply)

        do_GET = do_PUT = do_POST

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    fake.address = f"http://127.0.0.1:{server.server_port}"
    yield fake.address, fake
    server.shutdown()


@contextmanager
def wandb_here(patch: pytest.MonkeyPatch, home: Path) -> Iterator[WandbServer]:
    """Run a fake W&B server to which W&B in this process connects, with a fake API key; yields the `WandbServer`."""
    with wandb_server() as (address, fake):
        for name, value in {"BASE_URL": address, "API_KEY": "k" * 40}.items():
            patch.setenv(f"WANDB_{name}", value)
        patch.setenv("HOME", str(home))
        wandb.teardown()
        logger.is_reachable.cache_clear()
        yield fake
        wandb.teardown()
        logger.is_reachable.cache_clear()
