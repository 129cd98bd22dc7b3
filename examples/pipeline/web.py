"""The site. Each change of a row commits together with its message to the run."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated, Literal

from fastapi import FastAPI, Header, HTTPException
from fastapi.responses import FileResponse, StreamingResponse
from pipeline import Document, Session, app, process
from pydantic import BaseModel, Field

from quorate import Refused
from quorate.sqlalchemy import connection_of

api = FastAPI()


class Upload(BaseModel):
    """What a tenant sends."""

    tenant: str = Field(pattern=r"^[a-z0-9]{1,40}$")
    page_count: int = Field(ge=1, le=10_000)


@api.post("/documents", status_code=201)
async def upload(sent: Upload) -> dict[str, int]:
    """Commit a document and its run, or neither."""
    async with Session.begin() as session:
        session.add(document := Document(tenant=sent.tenant))
        await session.flush()
        call = process.bind(sent.tenant, document.id, sent.page_count)
        await app.db.start_in(await connection_of(session), call, id=str(document.id))
    return {"id": document.id}


@api.post("/documents/{document_id}/{decision}", status_code=204)
async def decide(document_id: int, decision: Literal["approve", "cancel"]) -> None:
    """Approve or cancel a document, once."""
    async with Session.begin() as session:
        document = await session.get(Document, document_id, with_for_update=True)
        if document is None or document.decision is not None:
            raise HTTPException(404 if document is None else 409)
        document.decision = decision
        run, connection = app.db.workflow_run(process, str(document_id)), await connection_of(session)
        await (run.signal_in(connection, "approved") if decision == "approve" else run.cancel_in(connection))


@api.get("/documents/{document_id}")
async def show(document_id: int) -> FileResponse:
    """Return the page that follows a document."""
    return FileResponse(Path(__file__).with_name("document.html"))


@api.get("/documents/{document_id}/events")
async def follow(document_id: int, last_event_id: Annotated[str | None, Header()] = None) -> StreamingResponse:
    """Send the output of a run as server-sent events. A browser that reconnects gets only the rest."""
    run = app.db.workflow_run(process, str(document_id))
    try:
        await run.status()
    except Refused:
        raise HTTPException(404) from None

    async def events() -> AsyncIterator[str]:
        async for item in run.follow(str, after=last_event_id):
            yield f"id: {item.id}\ndata: {item.to_json()}\n\n"
        yield f"event: end\ndata: {await run.status()}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@api.get("/tenants/{tenant}")
async def list_documents(tenant: str) -> dict[str, str]:
    """Return the status of each of a tenant's latest documents."""
    page = await app.db.workflow_page(process, attributes={"tenant": tenant})
    return {info.address.id: info.status for info in page.runs}
