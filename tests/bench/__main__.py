"""Run `make bench`: the scenarios in `bench/`, and those that need the tests' fixtures."""

from bench import __main__ as bench
from tests.bench.scenarios import console, console_data, listener, webhooks

SCENARIOS = bench.SCENARIOS | {
    "listener": listener.run,
    "webhooks": webhooks.run,
    "console": console.run,
}


def main() -> None:
    parser = bench.make_parser(SCENARIOS)
    parser.add_argument(
        "--console-events",
        type=int,
        default=1_000_000,
        help="number of events in the console scenario (default: %(default)s)",
    )
    parser.add_argument(
        "--console-agents",
        type=int,
        default=console_data.AGENTS,
        help="number of agents in the console scenario (default: %(default)s)",
    )
    bench.main(SCENARIOS, parser.parse_args())


if __name__ == "__main__":
    main()
