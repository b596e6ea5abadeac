"""The words that the manual's search ignores, and those that it translates into the manual's."""

_FILLER_TEXT = """
    a about already also an and any anything are at be been between but by can could did do does
    don for from get gets got happen happens has have how i if in into is it its just let
    make me my need of on or our s should so some someone something t that the their them there they
    thing things this to us want was way we what when where which who why will with would you
"""
FILLER_WORDS = frozenset(_FILLER_TEXT.split())
"""They say nothing about a question's subject. Some are rare in a manual, and would count most."""

SYNONYMS = (
    ("ack", "acknowledge"),
    ("administrator", "admin"),
    ("signoff", "approve"),
    ("trail accountability", "audit"),
    ("auth", "authentication"),
    ("snapshot dump", "backup"),
    ("lag piling pile", "backlog"),
    ("push", "callback"),
    ("abort kill stop", "cancel"),
    ("simultaneous concurrent parallel", "concurrency parallel"),
    ("dashboard ui gui", "console"),
    ("spend bill money budget price expensive", "cost"),
    ("die dies died killed", "crash"),
    ("add new register", "create"),
    ("password key token", "secret credential"),
    ("db", "database"),
    ("later postpone defer future", "delay"),
    ("remove purge wipe delete forget", "erase delete"),
    ("production host", "deploy"),
    ("twice double deduplicate duplicate", "duplicate idempotent"),
    ("message task", "event"),
    ("deadline timeout", "expire timeout"),
    ("failure error exception broken throw", "fail"),
    ("locate look", "find search"),
    ("ssl certificate", "https tls"),
    ("teammate colleague coworker team user", "invite member"),
    ("js node typescript", "javascript"),
    ("k8s helm", "kubernetes"),
    ("stolen compromised exposed", "leaked"),
    ("maximum max big biggest large largest", "limit size"),
    ("forgot locked", "lost recover"),
    ("computer", "machine"),
    ("remember state", "memory"),
    ("observability", "monitor metrics"),
    ("notify alert ping tell told", "notified notification"),
    ("asleep disconnected closed", "offline sleep"),
    ("fifo sequential sequence", "order"),
    ("suspend temporarily stop", "pause disable"),
    ("human", "person"),
    ("send enqueue submit", "publish"),
    ("dlq", "quarantine"),
    ("hide mask sensitive", "redact"),
    ("requeue", "redrive"),
    ("urgent important", "priority"),
    ("replay again", "rerun resend"),
    ("reply output outcome", "result"),
    ("keep kept retain old cleanup", "retention"),
    ("retry tries", "retry attempts"),
    ("replace regenerate", "rotate"),
    ("scale capacity throughput", "scaling"),
    ("recurring periodic daily hourly weekly nightly morning night", "schedule cron"),
    ("permission restrict rights allow", "scope role"),
    ("config configuration", "settings"),
    ("sso okta", "sign-on oidc"),
    ("hung hanging stalled frozen", "stuck"),
    ("organization workspace company", "tenant"),
    ("update version", "upgrade"),
    ("consumer instance", "worker"),
)
"""Words that a reader may type, and the words that the manual has for the same thing."""
