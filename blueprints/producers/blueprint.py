"""The blueprint that the room, assignment, schedule, directory and project endpoints share."""

from __future__ import annotations

from flask import Blueprint

coordination = Blueprint("coordination", __name__, url_prefix="/api/v1")
