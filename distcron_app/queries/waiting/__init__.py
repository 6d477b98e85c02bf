"""Why work has not started. Alerts, pages and commands only put these answers into words.

``obstacles`` says what is in the way of one run or due schedule at this moment. ``causes`` has the
stalls, in which a wait needs a person, and ``excuses`` the long waits that are not stalls.
"""
