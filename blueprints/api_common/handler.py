"""Read an endpoint's models from the signature of its handler, and call the handler."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import replace
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from pydantic import BaseModel
from sqlalchemy.orm import Session

from blueprints.api_common.call import ApiRequest, ApiResponse
from blueprints.api_common.fields import QueryModel
from blueprints.api_common.idempotency import REPLAY_HEADERS
from blueprints.api_common.responses import ResponseModel


class Handler:
    """The function that serves an endpoint. Its signature is inspected only once.

    The function takes any of these arguments:

    - `session`: the request's transaction.
    - `call`: the `ApiRequest`.
    - `query` and `body`, each annotated with its model. A body that has variants is annotated with
      `Annotated[First | Second, Model]`, where `Model.variant` chooses among them.
    - The variables of the URL rule, as in Flask.

    It returns a `ResponseModel`. To choose the status or the headers, or to send a dict, it returns
    an `ApiResponse[Model]` instead. Hot paths and responses with raw payloads send dicts.
    """

    def __init__(self, function: Callable[..., Any], status: int) -> None:
        """Inspect the function. `status` is sent with the models that it returns."""
        hints = get_type_hints(function, include_extras=True)
        body, result = hints.get("body"), hints["return"]
        self._function, self._status = function, status
        self._returns_model = get_origin(result) is not ApiResponse
        self.arguments = tuple(inspect.signature(function).parameters)
        self.query: type[BaseModel] = hints.get("query", QueryModel)
        self.body: type[BaseModel] | None = (
            get_args(body)[1] if get_origin(body) is Annotated else body
        )
        self.response: type[ResponseModel] = result if self._returns_model else get_args(result)[0]

    def run(self, call: ApiRequest, session: Session | None = None) -> ApiResponse[Any]:
        """Call the function with the arguments that it takes, and return its response."""
        values = dict(call.path, session=session, call=call, query=call.query, body=call.body)
        result = self._function(*[values[name] for name in self.arguments])
        response = ApiResponse(result.to_dict(), self._status) if self._returns_model else result
        return replace(response, headers=REPLAY_HEADERS) if call.replayed else response
