"""Questions for a person: inboxes whose events members answer in the console.

`inboxes` creates such an inbox, `answerers` says who answers it, `payload` reads a question from a
payload, `answering` completes a question, and `listing` finds the open and the answered ones.
"""
