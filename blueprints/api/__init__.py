"""The framework that the JSON API is built on. Start with `endpoint`.

To add an endpoint, decorate a handler with its declaration:

    @Endpoint(
        method="GET",
        access=any_of(TenantScope.EVENTS_READ),
        tag="Receipts",
        summary="Get a receipt",
        description="Returns the progress and result of an event.",
        response=Receipt,
        response_examples={"completed": RECEIPT_EXAMPLE},
    ).route(blueprint, "/<event_id>")
    def get_receipt(session: Session, request: ApiRequest) -> ApiResponse:
        return ApiResponse(load_receipt(session, request.principal, request.event_id()))

The handler runs in one transaction, after the request has been authorized and validated. To fail,
it raises a `RestanteError`, which `problems` renders. The endpoint appears in the OpenAPI document
with the handler's name as its operation id, and with the models' class names as schema names.
"""
