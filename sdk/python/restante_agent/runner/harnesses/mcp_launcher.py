"""A program that starts the MCP server which the variable named in its argument describes.

Claude Code would start the server in the model's folder. Codex would need the server's secrets as
arguments, which other users can read.
"""

import json
import os
import shutil
import subprocess
import sys

if __name__ == "__main__":
    server = json.loads(os.environ.pop(sys.argv[1]))
    os.environ.update(server["env"])
    os.chdir(server["cwd"])
    argv = [shutil.which(server["command"]) or server["command"], *server["args"]]
    if sys.platform == "win32":
        sys.exit(subprocess.call(argv))  # noqa: S603 - the user's own command
    os.execvp(argv[0], argv)  # noqa: S606 - the user's own command
