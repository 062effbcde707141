"""The `taskd-worker` command.

```text
cluster <-- link -- supervisor -- channel --> handler process --> guard
                     session, pool            threads, event loop
```

The supervisor never imports the application and never blocks, so no handler can delay a heartbeat. Each
handler process leads its own process group, whose guard kills the group if the supervisor dies or freezes.
"""
