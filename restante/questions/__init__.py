"""Questions for a person: inboxes whose events operators answer in the console.

`answerers` says who answers an inbox, `payload` reads a question from a payload, `answering`
completes a question, and `listing` finds the open and the answered ones.
"""
