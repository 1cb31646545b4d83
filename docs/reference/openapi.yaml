openapi: 3.0.3
info:
  title: kvraft
  version: 0.5.0
  description: >-
    The HTTP API of a kvraft node. Any node serves any request. Later versions may add requests and
    fields. In JSON, bytes that are not UTF-8 are in base64, in a field whose name ends with _b64.
    docs/guide/http.md has examples.
servers:
  - url: /
security:
  - {} # a cluster without users, or a client with a certificate
  - token: []

paths:
  /kv/{key}:
    get:
      operationId: get
      summary: Read a key
      parameters:
        - $ref: "#/components/parameters/Key"
        - $ref: "#/components/parameters/Stale"
        - $ref: "#/components/parameters/At"
        - $ref: "#/components/parameters/IfMatch"
        - $ref: "#/components/parameters/IfNoneMatch"
      responses:
        "200":
          description: The value.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
            Kvraft-Lease: {$ref: "#/components/headers/Kvraft-Lease"}
            Kvraft-Ttl-Ms: {$ref: "#/components/headers/Kvraft-Ttl-Ms"}
            Kvraft-Age-Ms: {$ref: "#/components/headers/Kvraft-Age-Ms"}
          content: {application/octet-stream: {schema: {type: string, format: binary}}}
        "304":
          description: The key has one of these versions.
        "404":
          description: There is no such key.
          content: {text/plain: {schema: {type: string}}}
        "410": {$ref: "#/components/responses/Gone"}
        "412": {$ref: "#/components/responses/NotSwapped"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
    put:
      operationId: put
      summary: Write a key
      parameters:
        - $ref: "#/components/parameters/Key"
        - $ref: "#/components/parameters/Ttl"
        - $ref: "#/components/parameters/Lease"
        - $ref: "#/components/parameters/IfMatch"
        - $ref: "#/components/parameters/IfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      requestBody:
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "204":
          description: The key was written.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "404": {$ref: "#/components/responses/NoLease"}
        "412": {$ref: "#/components/responses/NotSwapped"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}
    post:
      operationId: appendOrIncrement
      summary: Append to a value, or add to a number
      description: >-
        Give either append or incr. An increment takes no body.
      parameters:
        - $ref: "#/components/parameters/Key"
        - name: append
          in: query
          description: Appends the body.
          schema: {type: boolean, enum: [true]}
        - name: incr
          in: query
          description: The amount to add.
          schema: {type: integer, format: int64}
        - $ref: "#/components/parameters/IfMatch"
        - $ref: "#/components/parameters/IfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      requestBody:
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "200":
          description: The sum.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {text/plain: {schema: {type: string}}}
        "204":
          description: The key was written.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "409":
          description: The value is not a number, or the sum is too large.
          content: {text/plain: {schema: {type: string}}}
        "412": {$ref: "#/components/responses/NotSwapped"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}
    delete:
      operationId: delete
      summary: Delete a key
      parameters:
        - $ref: "#/components/parameters/Key"
        - $ref: "#/components/parameters/IfMatch"
        - $ref: "#/components/parameters/IfNoneMatch"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "204":
          description: Done.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "404":
          description: There is no such key.
          content: {text/plain: {schema: {type: string}}}
        "412": {$ref: "#/components/responses/NotSwapped"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /kv/:
    get:
      operationId: list
      summary: List or count keys at one position
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - name: after
          in: query
          description: Begins after this key.
          schema: {type: string}
        - name: from
          in: query
          description: Begins with this key.
          schema: {type: string}
        - name: limit
          in: query
          description: The most keys to list.
          schema: {type: integer, minimum: 0}
        - name: count
          in: query
          description: Returns only the number of keys. It cannot be combined with limit or cut.
          schema: {type: boolean}
        - $ref: "#/components/parameters/Stale"
        - $ref: "#/components/parameters/At"
        - $ref: "#/components/parameters/Cut"
      responses:
        "200":
          description: A Record on each line, or with count one document.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content:
            application/x-ndjson: {}
            application/json: {schema: {$ref: "#/components/schemas/Counted"}}
        "410": {$ref: "#/components/responses/Gone"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
    delete:
      operationId: deletePrefix
      summary: Delete all keys with a prefix
      parameters:
        - name: prefix
          in: query
          description: What the keys begin with.
          schema: {type: string, minLength: 1}
        - name: all
          in: query
          description: Deletes every key. Give this instead of a prefix.
          schema: {type: boolean, enum: [true]}
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "200":
          description: The keys were deleted at one position.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Deleted"}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /txn:
    post:
      operationId: txn
      summary: Run a transaction
      parameters:
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Txn"}}}
      responses:
        "200":
          description: The list writes has run if committed is true, and otherwise the list else.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/TxnResult"}}}
        "409":
          description: A step is impossible, so nothing has changed.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/TxnResult"}}}
        "412":
          description: A check has failed, and there is no list else.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/TxnResult"}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /leases:
    get:
      operationId: listLeases
      summary: List the leases, or the keys of one
      parameters:
        - name: id
          in: query
          description: The lease whose keys to list.
          schema: {$ref: "#/components/schemas/LeaseId"}
      responses:
        "200":
          description: Lines with lease_id, ttl_ms, remaining_ms and keys, or else with key.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/x-ndjson: {}}
        "404": {$ref: "#/components/responses/NoLease"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
    post:
      operationId: grantLease
      summary: Grant a lease
      parameters:
        - name: ttl
          in: query
          required: true
          description: How long the lease lasts without a renewal, from 100ms to ten years.
          schema: {$ref: "#/components/schemas/Duration"}
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "200":
          description: The new lease.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Lease"}}}
          links:
            renew: {operationId: renewLease, parameters: {id: "$response.body#/lease_id"}}
            revoke: {operationId: revokeLease, parameters: {id: "$response.body#/lease_id"}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /leases/{id}:
    post:
      operationId: renewLease
      summary: Renew a lease
      parameters:
        - $ref: "#/components/parameters/Id"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "204":
          description: Done.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "404": {$ref: "#/components/responses/NoLease"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}
    delete:
      operationId: revokeLease
      summary: Revoke a lease, with its keys and locks
      parameters:
        - $ref: "#/components/parameters/Id"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "204":
          description: Done.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "404": {$ref: "#/components/responses/NoLease"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /locks:
    get:
      operationId: listLocks
      summary: List the holders and waiters of all locks, or of one
      parameters:
        - name: name
          in: query
          description: The name of the only lock to list.
          schema: {type: string, minLength: 1}
      responses:
        "200":
          description: >-
            Lines with key (the name), token, held, shared, lease_id and remaining_ms. They have
            slots for a semaphore, and value or value_b64 if the claim has a value.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/x-ndjson: {}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /locks/{name}:
    post:
      operationId: lock
      summary: Take a lock, or join its queue
      description: >-
        Give either ttl or lease, and renew that lease while you wait or hold the lock.
      parameters:
        - $ref: "#/components/parameters/Name"
        - $ref: "#/components/parameters/Ttl"
        - $ref: "#/components/parameters/Lease"
        - name: shared
          in: query
          description: Whether others who also ask for this may hold the lock at the same time.
          schema: {type: boolean}
        - name: slots
          in: query
          description: For a semaphore, how many clients may hold it at once. It rules out shared.
          schema: {$ref: "#/components/schemas/Slots"}
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      requestBody:
        description: A value of at most 1,024 bytes, which lists show with your claim.
        content: {application/octet-stream: {schema: {type: string, format: binary, maxLength: 1024}}}
      responses:
        "200":
          description: You hold the lock.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Claim"}}}
          links:
            awaitLock:
              operationId: awaitLock
              parameters: {name: $request.path.name, token: "$response.body#/token"}
            unlock:
              operationId: unlock
              parameters: {name: $request.path.name, token: "$response.body#/token"}
        "202":
          description: You wait in the queue, and do not hold the lock yet.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Claim"}}}
        "404": {$ref: "#/components/responses/NoLease"}
        "409":
          description: Other clients use the semaphore with another number of slots.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content:
            application/json:
              schema:
                type: object
                required: [error, slots, message]
                properties:
                  error: {type: string, enum: [slots_differ]}
                  slots: {$ref: "#/components/schemas/Slots"}
                  message: {type: string}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}
    get:
      operationId: awaitLock
      summary: Ask whether you hold a lock, or wait until you do
      parameters:
        - $ref: "#/components/parameters/Name"
        - $ref: "#/components/parameters/Token"
        - name: wait
          in: query
          description: The longest time to wait. The node answers after 30s at the latest.
          schema: {$ref: "#/components/schemas/Duration"}
      responses:
        "200":
          description: You hold the lock.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Claim"}}}
        "202":
          description: You still wait.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {application/json: {schema: {$ref: "#/components/schemas/Claim"}}}
        "404": {$ref: "#/components/responses/NoClaim"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
    delete:
      operationId: unlock
      summary: Release a lock, or leave its queue
      parameters:
        - $ref: "#/components/parameters/Name"
        - $ref: "#/components/parameters/Token"
        - $ref: "#/components/parameters/IdempotencyKey"
        - $ref: "#/components/parameters/Since"
      responses:
        "204":
          description: Done.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
        "404": {$ref: "#/components/responses/NoClaim"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}
        "504": {$ref: "#/components/responses/Unknown"}

  /watch:
    get:
      operationId: watch
      summary: Stream the changes of a prefix or of one key
      parameters:
        - $ref: "#/components/parameters/Prefix"
        - name: key
          in: query
          description: The one key to watch, instead of a prefix.
          schema: {type: string, minLength: 1}
        - name: since
          in: query
          description: Begins after this position. The default is the present.
          schema: {$ref: "#/components/schemas/Position"}
        - name: initial
          in: query
          description: >-
            Begins with the event state, an event exists for each present key, and the event
            complete, which has the first id. With since, this happens only if the changes after it
            are no longer kept, and takes the place of status 410. It happens again if the stream
            falls behind the history. Each such list replaces all that came before it.
          schema: {type: boolean}
        - name: Last-Event-ID
          in: header
          description: Takes the place of since.
          schema: {$ref: "#/components/schemas/Position"}
      responses:
        "200":
          description: >-
            Endless events, whose data has event, key, value, version, position, and user if the
            change has one.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {text/event-stream: {}}
        "410": {$ref: "#/components/responses/Gone"}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /history:
    get:
      operationId: history
      summary: List the changes of a key or a prefix
      description: Give either key or prefix. An empty prefix stands for all keys.
      parameters:
        - name: key
          in: query
          description: The one key, instead of a prefix.
          schema: {type: string, minLength: 1}
        - $ref: "#/components/parameters/Prefix"
        - name: user
          in: query
          description: Lists only the changes of this user, who need not exist any more.
          schema: {type: string, minLength: 1, maxLength: 64}
        - $ref: "#/components/parameters/Cut"
      responses:
        "200":
          description: >-
            Lines with event, key, value, version, position, age_ms, time_ms, and user if the change
            has one. They are complete after the position in Kvraft-Oldest.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
            Kvraft-Oldest: {$ref: "#/components/headers/Kvraft-Oldest"}
          content: {application/x-ndjson: {}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /position:
    get:
      operationId: position
      summary: Read the present position of the log
      responses:
        "200":
          description: The position, for the parameter since.
          headers:
            Kvraft-Position: {$ref: "#/components/headers/Kvraft-Position"}
          content: {text/plain: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /whoami:
    get:
      operationId: whoami
      summary: Show your user and roles
      responses:
        "200":
          description: A line with name and enforced, and then one with each role and prefix.
          content: {application/x-ndjson: {}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /livez:
    get:
      operationId: live
      summary: Check that the node runs
      responses:
        "200":
          description: It runs.
          content: {text/plain: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /readyz:
    get:
      operationId: ready
      summary: Check that the node reaches a majority
      responses:
        "200":
          description: It can serve requests.
          content: {text/plain: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /metrics:
    get:
      operationId: metrics
      summary: Read the metrics
      responses:
        "200":
          description: The metrics, for Prometheus.
          content: {text/plain: {schema: {type: string}}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

  /openapi.yaml:
    get:
      operationId: openapi
      summary: Read this file
      responses:
        "200":
          description: The API of this node.
          content: {application/yaml: {}}
        "4XX": {$ref: "#/components/responses/Refused"}
        "503": {$ref: "#/components/responses/NotDone"}

components:
  securitySchemes:
    token: {type: http, scheme: bearer}

  parameters:
    Key:
      name: key
      in: path
      required: true
      description: The key, percent-encoded. A slash may be encoded or not.
      schema: {type: string, minLength: 1}
    Name:
      name: name
      in: path
      required: true
      description: The name of the lock, encoded like a key.
      schema: {type: string, minLength: 1}
    Id:
      name: id
      in: path
      required: true
      description: The lease.
      schema: {$ref: "#/components/schemas/LeaseId"}
    Token:
      name: token
      in: query
      required: true
      description: Your fencing token.
      schema: {$ref: "#/components/schemas/Position"}
    Prefix:
      name: prefix
      in: query
      description: What the keys begin with.
      schema: {type: string}
    Stale:
      name: stale
      in: query
      description: Whether the node answers from its own copy, which may be old.
      schema: {type: boolean}
    At:
      name: at
      in: query
      description: Reads the past, at a position, an age such as 10m, or a time with Z or an offset.
      schema: {type: string, example: now}
    Cut:
      name: cut
      in: query
      description: Truncates each value to this many bytes.
      schema: {type: integer, minimum: 0}
    Ttl:
      name: ttl
      in: query
      description: Creates a lease that lasts this long, from 100ms to ten years.
      schema: {$ref: "#/components/schemas/Duration"}
    Lease:
      name: lease
      in: query
      description: An existing lease, instead of ttl.
      schema: {$ref: "#/components/schemas/LeaseId"}
    IfMatch:
      name: If-Match
      in: header
      description: The ETags of which the key must have one, or * if it only has to exist.
      schema: {$ref: "#/components/schemas/ETags"}
    IfNoneMatch:
      name: If-None-Match
      in: header
      description: The ETags that the key must not have, or * if it must not exist.
      schema: {$ref: "#/components/schemas/ETags"}
    IdempotencyKey:
      name: Idempotency-Key
      in: header
      description: >-
        A random text for this write, which then runs only once within an hour. A retry gets the
        first response, or 504 with Kvraft-Retry if that is no longer kept. Another request with the
        same key gets 422. Without since, a new key gets 429 while the user's memory for keys is
        full.
      schema: {type: string, minLength: 1, maxLength: 255}
    Since:
      name: since
      in: query
      description: A position from before the first attempt, so that even a late retry is safe.
      schema: {$ref: "#/components/schemas/Position"}

  headers:
    ETag:
      description: The version of the key, in quotes.
      schema: {type: string}
    Retry-After:
      description: The seconds to wait.
      schema: {type: integer, minimum: 0}
    Kvraft-Position:
      description: >-
        The position in the log at which the request took place. For the history and for the keys
        of a lease, that of the last change of any key.
      required: true
      schema: {type: integer, minimum: 0}
    Kvraft-Oldest:
      description: The oldest position that you can read.
      schema: {type: integer, minimum: 0}
    Kvraft-Lease:
      description: The id of the key's lease, if it has one.
      schema: {type: string}
    Kvraft-Ttl-Ms:
      description: The time until that lease expires.
      schema: {type: integer, minimum: 0}
    Kvraft-Age-Ms:
      description: The age of a stale read, or the word unknown.
      schema: {type: string}
    Kvraft-Outcome:
      description: >-
        Says that a node has not carried out the request. It comes with every 429 and 503 of a node.
        A 503 without it is from a proxy, and the outcome of a write is then unknown.
      required: true
      schema: {type: string, enum: [not-done]}
    Kvraft-Retry:
      description: Present if the response is no longer kept, so that no retry can get it.
      schema: {type: string, enum: [never]}

  responses:
    Refused:
      description: This attempt has changed nothing, and the body says why. Retry only after 429.
      content: {text/plain: {schema: {type: string}}}
    NotDone:
      description: If it has Kvraft-Outcome, this attempt has changed nothing. Retry it.
      headers:
        Kvraft-Outcome: {$ref: "#/components/headers/Kvraft-Outcome"}
        Retry-After: {$ref: "#/components/headers/Retry-After"}
      content: {text/plain: {schema: {type: string}}}
    Unknown:
      description: The write may have taken effect. Retry it only with its Idempotency-Key, and only if Kvraft-Retry is not never.
      headers:
        Kvraft-Retry: {$ref: "#/components/headers/Kvraft-Retry"}
      content: {text/plain: {schema: {type: string}}}
    Gone:
      description: The history no longer has that position.
      headers:
        Kvraft-Oldest: {$ref: "#/components/headers/Kvraft-Oldest"}
      content: {text/plain: {schema: {type: string}}}
    NotSwapped:
      description: The condition does not hold.
      headers:
        ETag: {$ref: "#/components/headers/ETag"}
      content: {text/plain: {schema: {type: string}}}
    NoLease:
      description: There is no such lease, or it has ended.
      content: {text/plain: {schema: {type: string}}}
    NoClaim:
      description: The token neither holds nor awaits the lock.
      content: {text/plain: {schema: {type: string}}}

  schemas:
    Position: {type: integer, format: int64, minimum: 0, maximum: 9007199254740991}
    Duration: {type: string, pattern: "^[1-9][0-9]{0,5}(ms|s|m|h|d)$", example: 30s}
    ETags: {type: string, pattern: '^(\*|"[0-9]{1,16}"(, "[0-9]{1,16}")*)$'}
    Base64: {type: string, format: byte}
    LeaseId:
      description: The id of a lease. It is a string, because it may be too large for a double.
      type: string
      pattern: "^[1-9][0-9]{0,19}$"
    Lease:
      type: object
      required: [lease_id, position]
      properties:
        lease_id: {$ref: "#/components/schemas/LeaseId"}
        position: {$ref: "#/components/schemas/Position"}
    Slots: {type: integer, format: int64, minimum: 1, maximum: 4294967295}
    Claim:
      type: object
      required: [held, token]
      properties:
        held: {type: boolean}
        token: {$ref: "#/components/schemas/Position"}
        lease_id: {$ref: "#/components/schemas/LeaseId"}
        slots: {$ref: "#/components/schemas/Slots"}
        value: {type: string}
        value_b64: {$ref: "#/components/schemas/Base64"}
    Counted:
      type: object
      required: [position, keys]
      properties:
        position: {$ref: "#/components/schemas/Position"}
        keys: {type: integer}
    Deleted:
      type: object
      required: [deleted, position]
      properties:
        deleted: {type: integer}
        position: {$ref: "#/components/schemas/Position"}
    Record:
      type: object
      required: [version, modified]
      properties:
        key: {type: string}
        key_b64: {$ref: "#/components/schemas/Base64"}
        value: {type: string}
        value_b64: {$ref: "#/components/schemas/Base64"}
        length: {type: integer, description: The length of a value that was cut.}
        version: {$ref: "#/components/schemas/Position"}
        modified: {$ref: "#/components/schemas/Position"}
        created: {$ref: "#/components/schemas/Position"}
        writes: {type: integer, format: int64}
        lease_id: {$ref: "#/components/schemas/LeaseId"}
        remaining_ms: {type: integer, format: int64}
    Txn:
      description: If all checks hold, the steps in writes run, and otherwise those in else.
      type: object
      additionalProperties: false
      properties:
        checks: {type: array, maxItems: 1024, items: {$ref: "#/components/schemas/Check"}}
        writes: {type: array, maxItems: 1024, items: {$ref: "#/components/schemas/Step"}}
        else: {type: array, maxItems: 1024, items: {$ref: "#/components/schemas/Step"}}
      example:
        checks: [{key: owner, absent: true}]
        writes: [{op: put, key: owner, value: alice, ttl_ms: 30000}, {op: scan, prefix: ""}]
        else: [{op: get, key: owner}]
    Check:
      description: A key and one condition. For locked_by, the key is the name of a lock.
      type: object
      additionalProperties: false
      minProperties: 2
      maxProperties: 2
      oneOf: [{required: [key]}, {required: [key_b64]}]
      properties:
        key: {type: string, minLength: 1}
        key_b64: {$ref: "#/components/schemas/Base64"}
        absent: {type: boolean, enum: [true]}
        exists: {type: boolean, enum: [true]}
        version: {$ref: "#/components/schemas/Position"}
        value: {type: string}
        value_b64: {$ref: "#/components/schemas/Base64"}
        unchanged_since: {$ref: "#/components/schemas/Position"}
        locked_by: {$ref: "#/components/schemas/Position"}
    Step:
      description: >-
        A write or a read. scan has a prefix, delete has a key or a prefix, and the others have a
        key. put and append have a value.
      type: object
      additionalProperties: false
      required: [op]
      oneOf: [{required: [key]}, {required: [key_b64]}, {required: [prefix]}, {required: [prefix_b64]}]
      properties:
        op: {type: string, enum: [put, append, incr, delete, get, scan]}
        key: {type: string, minLength: 1}
        key_b64: {$ref: "#/components/schemas/Base64"}
        prefix: {type: string}
        prefix_b64: {$ref: "#/components/schemas/Base64"}
        value: {type: string}
        value_b64: {$ref: "#/components/schemas/Base64"}
        amount: {type: integer, format: int64, description: What incr adds instead of 1.}
        limit: {type: integer, minimum: 0, description: The most keys that scan returns.}
        ttl_ms: {type: integer, format: int64, minimum: 100, description: A new lease for put.}
        lease: {$ref: "#/components/schemas/LeaseId"}
    TxnResult:
      type: object
      required: [committed, position]
      properties:
        committed: {type: boolean}
        position: {$ref: "#/components/schemas/Position"}
        failed_check: {type: integer, description: "The failed check, counted from 0."}
        failed_write: {type: integer, description: "The impossible step, counted from 0."}
        error: {type: string, description: Why that step is impossible.}
        reads:
          description: The keys that each get or scan has found.
          type: array
          items: {type: array, items: {$ref: "#/components/schemas/Record"}}
        reads_gone: {type: boolean, description: The history no longer has the reads.}
