"""GitHub, Gitea and Forgejo: their webhooks, their APIs, and whom to trust there."""
