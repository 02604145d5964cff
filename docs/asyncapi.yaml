# Drawn by scripts/generate from warrener.messages and warrener.broker.topology; do not edit.
asyncapi: 3.0.0
info:
  title: Warrener
  version: 0.1.0
  description: 'The AMQP contract of Warrener, for clients and workers in any language. docs/amqp.md explains it. `send`
    and `receive`

    are said from the side of Warrener''s scheduler, gateway and workers: a client sends what Warrener receives.

    '
defaultContentType: application/json
channels:
  submissions:
    description: Runs asked for, or wanted gone; signed with submit.key.
    address: submissions
    messages:
      submit:
        $ref: '#/components/messages/submit'
      cancel:
        $ref: '#/components/messages/cancel'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.reports
          type: direct
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: submissions
      durable: true
      exclusive: false
      arguments:
        x-max-priority: 10
        x-max-length: 10000
        x-max-length-bytes: 67108864
        x-overflow: reject-publish
  orders:
    description: 'Work to do, signed with orders.key. Lanes: `env`, `stage`, `job`, `call.<app>`, `worker.<worker>`.'
    address: '{lane}'
    messages:
      orders:
        $ref: '#/components/messages/orders'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.orders
          type: direct
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: orders.{lane}
      durable: true
      exclusive: false
      arguments:
        x-max-priority: 10
    parameters:
      lane:
        description: '`env`, `stage`, `job`, `call.<app>` or `worker.<worker>`'
  reports:
    description: What workers say to the owner of a shard.
    address: '{shard}'
    messages:
      claims:
        $ref: '#/components/messages/claims'
      reports:
        $ref: '#/components/messages/reports'
      logs:
        $ref: '#/components/messages/logs'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.reports
          type: direct
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: reports.{shard}
      durable: true
      exclusive: false
      arguments:
        x-max-priority: 10
    parameters:
      shard:
        description: 'a number from 0: the shard that the run''s id carries'
  answers:
    description: What owners tell one worker.
    address: answers.{worker}
    messages:
      answers:
        $ref: '#/components/messages/answers'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.reports
          type: direct
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: answers.{worker}
      durable: true
      exclusive: false
      arguments:
        x-max-priority: 10
        x-expires: 86400000
    parameters:
      worker:
        description: the worker's name, 1 to 64 of a-z, 0-9 and -
  alerts:
    description: What admins should know, from programs without a store.
    address: alerts
    messages:
      alert:
        $ref: '#/components/messages/alert'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.reports
          type: direct
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: alerts
      durable: true
      exclusive: false
      arguments:
        x-max-priority: 10
        x-max-length: 10000
        x-max-length-bytes: 67108864
        x-overflow: drop-head
  heartbeats:
    description: Who is alive, with what room, holding which attempts.
    address: heartbeat
    messages:
      heartbeat:
        $ref: '#/components/messages/heartbeat'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  rollcalls:
    description: A scheduler asks workers for a heartbeat now, or ends one whose name is taken.
    address: rollcall
    messages:
      rollcall:
        $ref: '#/components/messages/rollcall'
      nametaken:
        $ref: '#/components/messages/nametaken'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  wakes:
    description: Something was written for the owners of these shards.
    address: wake
    messages:
      wake:
        $ref: '#/components/messages/wake'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  whole logs:
    description: A gateway asks a worker for everything that a job printed.
    address: whole
    messages:
      ask-whole-log:
        $ref: '#/components/messages/ask-whole-log'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  pages of whole logs:
    description: A page of it, for whoever asked.
    address: whole.{token}
    messages:
      whole-log:
        $ref: '#/components/messages/whole-log'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
    parameters:
      token:
        description: 1 to 32 of a-z and 0-9, new for each question
  questions for ends:
    description: A worker that cleans its site asks schedulers which runs are over.
    address: ends
    messages:
      ask-ends:
        $ref: '#/components/messages/ask-ends'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  ends:
    description: Which of them are, for whoever asked; signed with orders.key.
    address: ends.{token}
    messages:
      ends:
        $ref: '#/components/messages/ends'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
    parameters:
      token:
        description: 1 to 32 of a-z and 0-9, new for each question
  looks:
    description: The dispatcher asks one worker for files, URLs or jobs; signed with orders.key.
    address: control.{worker}.{boot}
    messages:
      ask-looks:
        $ref: '#/components/messages/ask-looks'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: ''
          type: default
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{worker}.{boot}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
    parameters:
      worker:
        description: the worker's name, 1 to 64 of a-z, 0-9 and -
      boot:
        description: the id of the worker's present life, as in its heartbeats
  sightings:
    description: The answer, for whoever asked.
    address: look.{worker}.{token}
    messages:
      sightings:
        $ref: '#/components/messages/sightings'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
    parameters:
      token:
        description: 1 to 32 of a-z and 0-9, new for each question
      worker:
        description: the worker's name, 1 to 64 of a-z, 0-9 and -
  demands:
    description: 'What a scheduler wants of each lane: for other schedulers, workers of several kinds, and elastic.'
    address: demand
    messages:
      demand:
        $ref: '#/components/messages/demand'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  pools:
    description: What is done about one pool of workers, and why.
    address: elastic
    messages:
      elastic:
        $ref: '#/components/messages/elastic'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  members:
    description: What gossip says about the members of the pool.
    address: member
    messages:
      members:
        $ref: '#/components/messages/members'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.control
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: control.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
  run-events:
    description: 'A run changed its state. Kept in the outbox until confirmed: at least once.'
    address: runs
    messages:
      events:
        $ref: '#/components/messages/events'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.events
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: events.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
        x-max-length: 100000
        x-overflow: drop-head
  task-events:
    description: 'A task changed its state. Sent once: one may be missing.'
    address: tasks
    messages:
      events:
        $ref: '#/components/messages/events'
    bindings:
      amqp:
        is: routingKey
        exchange:
          name: warrener.events
          type: topic
          durable: true
        bindingVersion: 0.3.0
    x-queue:
      name: events.{who}
      durable: false
      exclusive: true
      arguments:
        x-max-priority: 10
        x-max-length: 100000
        x-overflow: drop-head
  replies:
    description: The queue that a submission names in `reply_to`, reached through the default exchange.
    address: null
    messages:
      accepted:
        $ref: '#/components/messages/accepted'
operations:
  receive-submissions:
    action: receive
    channel:
      $ref: '#/channels/submissions'
    summary: 'Sent by: client'
    messages:
    - $ref: '#/channels/submissions/messages/submit'
    - $ref: '#/channels/submissions/messages/cancel'
    reply:
      address:
        location: $message.header#/reply_to
        description: A queue of the client's own.
      channel:
        $ref: '#/channels/replies'
      messages:
      - $ref: '#/channels/replies/messages/accepted'
  send-orders:
    action: send
    channel:
      $ref: '#/channels/orders'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/orders/messages/orders'
  send-reports:
    action: send
    channel:
      $ref: '#/channels/reports'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/reports/messages/claims'
    - $ref: '#/channels/reports/messages/reports'
    - $ref: '#/channels/reports/messages/logs'
  send-answers:
    action: send
    channel:
      $ref: '#/channels/answers'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/answers/messages/answers'
  send-alerts:
    action: send
    channel:
      $ref: '#/channels/alerts'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/alerts/messages/alert'
  send-heartbeats:
    action: send
    channel:
      $ref: '#/channels/heartbeats'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/heartbeats/messages/heartbeat'
  send-rollcalls:
    action: send
    channel:
      $ref: '#/channels/rollcalls'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/rollcalls/messages/rollcall'
    - $ref: '#/channels/rollcalls/messages/nametaken'
  send-wakes:
    action: send
    channel:
      $ref: '#/channels/wakes'
    summary: 'Sent by: gateway'
    messages:
    - $ref: '#/channels/wakes/messages/wake'
  send-whole logs:
    action: send
    channel:
      $ref: '#/channels/whole logs'
    summary: 'Sent by: gateway'
    messages:
    - $ref: '#/channels/whole logs/messages/ask-whole-log'
  send-pages of whole logs:
    action: send
    channel:
      $ref: '#/channels/pages of whole logs'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/pages of whole logs/messages/whole-log'
  send-questions for ends:
    action: send
    channel:
      $ref: '#/channels/questions for ends'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/questions for ends/messages/ask-ends'
  send-ends:
    action: send
    channel:
      $ref: '#/channels/ends'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/ends/messages/ends'
  send-looks:
    action: send
    channel:
      $ref: '#/channels/looks'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/looks/messages/ask-looks'
  send-sightings:
    action: send
    channel:
      $ref: '#/channels/sightings'
    summary: 'Sent by: worker'
    messages:
    - $ref: '#/channels/sightings/messages/sightings'
  send-demands:
    action: send
    channel:
      $ref: '#/channels/demands'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/demands/messages/demand'
  send-pools:
    action: send
    channel:
      $ref: '#/channels/pools'
    summary: 'Sent by: elastic'
    messages:
    - $ref: '#/channels/pools/messages/elastic'
  send-members:
    action: send
    channel:
      $ref: '#/channels/members'
    summary: 'Sent by: gossip'
    messages:
    - $ref: '#/channels/members/messages/members'
  send-run-events:
    action: send
    channel:
      $ref: '#/channels/run-events'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/run-events/messages/events'
  send-task-events:
    action: send
    channel:
      $ref: '#/channels/task-events'
    summary: 'Sent by: scheduler'
    messages:
    - $ref: '#/channels/task-events/messages/events'
components:
  messages:
    events:
      name: events/1
      summary: Events of runs or tasks, by the routing keys `runs` and `tasks`.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Events'
      bindings:
        amqp:
          messageType: events/1
          bindingVersion: 0.3.0
    alert:
      name: alert/1
      summary: An alert, or its end, from a program without a store.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/AlertNote'
      bindings:
        amqp:
          messageType: alert/1
          bindingVersion: 0.3.0
    orders:
      name: orders/1
      summary: A bundle of orders, all claimed or all direct. The signature of the whole body is in the header `signature`.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Orders'
      bindings:
        amqp:
          messageType: orders/1
          bindingVersion: 0.3.0
      headers:
        type: object
        required:
        - signature
        properties:
          signature:
            type: string
            description: hex of the Ed25519 signature of the body; check it with orders.pub
    answers:
      name: answers/1
      summary: An owner's answers to one worker.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Answers'
      bindings:
        amqp:
          messageType: answers/1
          bindingVersion: 0.3.0
    nametaken:
      name: nametaken/1
      summary: This life of a worker has the name of another living worker, and must end. Signed as orders are.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/NameTaken'
      bindings:
        amqp:
          messageType: nametaken/1
          bindingVersion: 0.3.0
    rollcall:
      name: rollcall/1
      summary: A scheduler asks every worker for a heartbeat now, and the workers in `describe` for their attributes too.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/RollCall'
      bindings:
        amqp:
          messageType: rollcall/1
          bindingVersion: 0.3.0
    heartbeat:
      name: heartbeat/1
      summary: A worker is alive, and holds these attempts. Every scheduler hears it, and answers for its own shards.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Heartbeat'
      bindings:
        amqp:
          messageType: heartbeat/1
          bindingVersion: 0.3.0
    wake:
      name: wake/1
      summary: 'The store has news for the owners of these shards: a run, an intent.'
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Wake'
      bindings:
        amqp:
          messageType: wake/1
          bindingVersion: 0.3.0
    demand:
      name: demand/1
      summary: A scheduler tells its demand for each lane.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Demand'
      bindings:
        amqp:
          messageType: demand/1
          bindingVersion: 0.3.0
    elastic:
      name: elastic/1
      summary: 'The word of an `elastic` program about one pool: its decision, its reason, its last action.'
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Elastic'
      bindings:
        amqp:
          messageType: elastic/1
          bindingVersion: 0.3.0
    members:
      name: members/1
      summary: 'Members, as gossip sees them. `full`: these are all members, not only those that changed.'
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Members'
      bindings:
        amqp:
          messageType: members/1
          bindingVersion: 0.3.0
    claims:
      name: claims/1
      summary: Claims of one worker, to the shard of the first. `seq` counts this boot's claims messages.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Claims'
      bindings:
        amqp:
          messageType: claims/1
          bindingVersion: 0.3.0
    reports:
      name: reports/1
      summary: Reports of one worker, to the shard of the first or the home that their orders named.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Reports'
      bindings:
        amqp:
          messageType: reports/1
          bindingVersion: 0.3.0
    logs:
      name: logs/1
      summary: Pieces of logs from one worker. They go to the queue of the reports of their attempts, before these.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Logs'
      bindings:
        amqp:
          messageType: logs/1
          bindingVersion: 0.3.0
    ask-whole-log:
      name: ask-whole-log/1
      summary: A gateway asks a worker for the whole log of an attempt, page by page.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/AskWholeLog'
      bindings:
        amqp:
          messageType: ask-whole-log/1
          bindingVersion: 0.3.0
    whole-log:
      name: whole-log/1
      summary: A page of a whole log.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/WholeLog'
      bindings:
        amqp:
          messageType: whole-log/1
          bindingVersion: 0.3.0
    ask-looks:
      name: ask-looks/1
      summary: Looks for one life of a worker, straight into its control queue. Signed as orders are.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/AskLooks'
      bindings:
        amqp:
          messageType: ask-looks/1
          bindingVersion: 0.3.0
    sightings:
      name: sightings/1
      summary: The answer, in the order of the looks, under `look.<worker>.<token>`.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Sightings'
      bindings:
        amqp:
          messageType: sightings/1
          bindingVersion: 0.3.0
    ask-ends:
      name: ask-ends/1
      summary: A worker that cleans its site asks which of these runs are over. The answer goes to the topic `ends.<token>`.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/AskEnds'
      bindings:
        amqp:
          messageType: ask-ends/1
          bindingVersion: 0.3.0
    ends:
      name: ends/1
      summary: 'The answer: one item for each run that the store still has. Signed as orders are.'
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Ends'
      bindings:
        amqp:
          messageType: ends/1
          bindingVersion: 0.3.0
    submit:
      name: submit/1
      summary: Runs of one workflow. Answered by `accepted/1` on `reply_to` after the commit, if that is set.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Submit'
      bindings:
        amqp:
          messageType: submit/1
          bindingVersion: 0.3.0
      headers:
        type: object
        required:
        - signature
        properties:
          signature:
            type: string
            description: hex of HMAC-SHA256(submit.key, body)
    accepted:
      name: accepted/1
      summary: The answer to `submit/1`, in the order of its runs; sent after the commit.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/Accepted'
      bindings:
        amqp:
          messageType: accepted/1
          bindingVersion: 0.3.0
    cancel:
      name: cancel/1
      summary: Runs that are to be cancelled. It needs the same key and authority as a submission.
      contentType: application/json
      payload:
        $ref: '#/components/schemas/CancelRuns'
      bindings:
        amqp:
          messageType: cancel/1
          bindingVersion: 0.3.0
      headers:
        type: object
        required:
        - signature
        properties:
          signature:
            type: string
            description: hex of HMAC-SHA256(submit.key, body)
  schemas:
    Acceptance:
      description: 'The answer to one request: a run (new, or the one of an earlier request with this key), or the problems.


        So a client may also repeat a request to learn the state of its run.'
      properties:
        key:
          maxLength: 255
          title: Key
          type: string
        run:
          anyOf:
          - pattern: ^[0-9a-hjkmnp-tv-z]{16}$
            type: string
          - type: 'null'
          default: null
          title: Run
        new:
          default: true
          title: New
          type: boolean
        state:
          default: accepted
          maxLength: 255
          title: State
          type: string
        problems:
          items:
            maxLength: 1000
            type: string
          maxItems: 1000
          title: Problems
          type: array
      required:
      - key
      title: Acceptance
      type: object
    Accepted:
      description: The answer to `submit/1`, in the order of its runs; sent after the commit.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: accepted/1
          default: accepted/1
          title: Kind
          type: string
        results:
          items:
            $ref: '#/components/schemas/Acceptance'
          maxItems: 10000
          title: Results
          type: array
      required:
      - kind
      - results
      title: Accepted
      type: object
    AlertNote:
      description: 'An alert, or its end, from a program without a store.


        It goes to the queue `alerts`. The gossip program takes it into the store, once for each message id.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: alert/1
          default: alert/1
          title: Kind
          type: string
        alert_kind:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Alert Kind
          type: string
        subject:
          maxLength: 1000
          minLength: 1
          title: Subject
          type: string
        text:
          maxLength: 4000
          title: Text
          type: string
        severity:
          anyOf:
          - $ref: '#/components/schemas/Severity'
          - type: 'null'
          default: null
        site:
          default: ''
          maxLength: 200
          title: Site
          type: string
        owner:
          default: ''
          maxLength: 200
          title: Owner
          type: string
        cause:
          default: ''
          maxLength: 4000
          title: Cause
          type: string
        look:
          default: ''
          maxLength: 4000
          title: Look
          type: string
        excerpt:
          default: ''
          maxLength: 16384
          title: Excerpt
          type: string
        over:
          default: false
          title: Over
          type: boolean
        at:
          format: date-time
          title: At
          type: string
      required:
      - alert_kind
      - at
      - kind
      - subject
      - text
      title: AlertNote
      type: object
    Answers:
      description: 'An owner''s answers to one worker.


        `boot` names the life of the worker it is meant for; other lives ignore grants, refusals and extensions, but heed

        receipts (a spool outlives its boot) and stops.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: answers/1
          default: answers/1
          title: Kind
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        grants:
          items:
            $ref: '#/components/schemas/Grant'
          maxItems: 10000
          title: Grants
          type: array
        refusals:
          items:
            $ref: '#/components/schemas/Refusal'
          maxItems: 10000
          title: Refusals
          type: array
        receipts:
          items:
            $ref: '#/components/schemas/Receipt'
          maxItems: 10000
          title: Receipts
          type: array
        stops:
          items:
            $ref: '#/components/schemas/Stop'
          maxItems: 10000
          title: Stops
          type: array
        extensions:
          items:
            $ref: '#/components/schemas/Extension'
          maxItems: 10000
          title: Extensions
          type: array
        limit:
          anyOf:
          - $ref: '#/components/schemas/Limit'
          - type: 'null'
          default: null
        heard:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Heard
        proof:
          anyOf:
          - pattern: ^[0-9a-f]{32}$
            type: string
          - type: 'null'
          default: null
          title: Proof
      required:
      - boot
      - kind
      title: Answers
      type: object
    AskEnds:
      description: A worker that cleans its site asks which of these runs are over. The answer goes to the topic `ends.<token>`.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: ask-ends/1
          default: ask-ends/1
          title: Kind
          type: string
        runs:
          items:
            pattern: ^[0-9a-hjkmnp-tv-z]{16}$
            type: string
          maxItems: 1000
          title: Runs
          type: array
        token:
          pattern: ^[0-9a-z]{1,32}$
          title: Token
          type: string
      required:
      - kind
      - runs
      - token
      title: AskEnds
      type: object
    AskLooks:
      description: Looks for one life of a worker, straight into its control queue. Signed as orders are.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: ask-looks/1
          default: ask-looks/1
          title: Kind
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        token:
          pattern: ^[0-9a-z]{1,32}$
          title: Token
          type: string
        looks:
          items:
            $ref: '#/components/schemas/LookAt'
          maxItems: 10
          minItems: 1
          title: Looks
          type: array
      required:
      - boot
      - kind
      - looks
      - token
      title: AskLooks
      type: object
    AskWholeLog:
      description: 'A gateway asks a worker for the whole log of an attempt, page by page.


        The answer goes to the topic `whole.<token>`.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: ask-whole-log/1
          default: ask-whole-log/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        start:
          maximum: 1099511627776
          minimum: 0
          title: Start
          type: integer
        token:
          pattern: ^[0-9a-z]{1,32}$
          title: Token
          type: string
      required:
      - attempt
      - kind
      - n
      - run
      - start
      - token
      - worker
      title: AskWholeLog
      type: object
    Asked:
      description: The resources that an attempt asked for.
      properties:
        cpus:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Cpus
        memory_bytes:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Memory Bytes
        gpus:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Gpus
        disk_bytes:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Disk Bytes
        nodes:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Nodes
        tasks:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Tasks
      title: Asked
      type: object
    AttemptPart:
      description: The base of every part about one attempt.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
      required:
      - run
      - n
      - attempt
      title: AttemptPart
      type: object
    Attributes:
      description: The attributes of a worker's host, by the word of the worker.
      properties:
        cores:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: Cores
          type: integer
        memory_mib:
          default: 0
          maximum: 1099511627776
          minimum: 0
          title: Memory Mib
          type: integer
        gpus:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: Gpus
          type: integer
        platform:
          default: ''
          maxLength: 200
          title: Platform
          type: string
        python:
          default: ''
          maxLength: 50
          title: Python
          type: string
        software:
          items:
            maxLength: 100
            type: string
          maxItems: 500
          title: Software
          type: array
        labels:
          additionalProperties:
            maxLength: 255
            type: string
          maxProperties: 100
          propertyNames:
            maxLength: 255
          title: Labels
          type: object
        targets:
          items:
            maxLength: 255
            type: string
          maxItems: 100
          title: Targets
          type: array
        gpu_model:
          default: ''
          maxLength: 255
          title: Gpu Model
          type: string
        gpu_memory_mib:
          default: 0
          maximum: 1099511627776
          minimum: 0
          title: Gpu Memory Mib
          type: integer
        disk_mib:
          default: 0
          maximum: 17592186044416
          minimum: 0
          title: Disk Mib
          type: integer
        warrener:
          default: ''
          maxLength: 50
          title: Warrener
          type: string
        build:
          default: ''
          maxLength: 255
          title: Build
          type: string
      title: Attributes
      type: object
    CancelRuns:
      description: Runs that are to be cancelled. It needs the same key and authority as a submission.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: cancel/1
          default: cancel/1
          title: Kind
          type: string
        owner:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Owner
          type: string
        runs:
          items:
            pattern: ^[0-9a-hjkmnp-tv-z]{16}$
            type: string
          maxItems: 10000
          minItems: 1
          title: Runs
          type: array
        reason:
          anyOf:
          - maxLength: 500
            type: string
          - type: 'null'
          default: null
          title: Reason
      required:
      - kind
      - owner
      - runs
      title: CancelRuns
      type: object
    Cause:
      description: The reason why an attempt failed; retry rules choose by it.
      enum:
      - exit
      - error
      - oom
      - timeout
      - stage
      - env
      - template
      - before
      - after
      - lost
      - target_down
      - poison
      - refused
      - cancelled
      title: Cause
      type: string
    Claim:
      description: May I have this attempt? `token` is that of a direct order that took long or came again.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        token:
          anyOf:
          - pattern: ^[0-9a-f]{32}$
            type: string
          - type: 'null'
          default: null
          title: Token
      required:
      - run
      - n
      - attempt
      title: Claim
      type: object
    Claims:
      description: Claims of one worker, to the shard of the first. `seq` counts this boot's claims messages.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: claims/1
          default: claims/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        site:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Site
          type: string
        seq:
          maximum: 9223372036854775807
          minimum: 0
          title: Seq
          type: integer
        claims:
          items:
            $ref: '#/components/schemas/Claim'
          maxItems: 500
          minItems: 1
          title: Claims
          type: array
      required:
      - boot
      - claims
      - kind
      - seq
      - site
      - worker
      title: Claims
      type: object
    Demand:
      description: 'A scheduler tells its demand for each lane.


        This is a hint, soon repeated.


        By demand schedulers share the slots of a lane, workers of several kinds divide theirs, and `elastic` starts and

        stops workers.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: demand/1
          default: demand/1
          title: Kind
          type: string
        scheduler:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Scheduler
          type: string
        lanes:
          additionalProperties:
            $ref: '#/components/schemas/LaneDemand'
          maxProperties: 10000
          propertyNames:
            maxLength: 255
          title: Lanes
          type: object
        used:
          maxProperties: 10000
          patternProperties:
            ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$:
              maximum: 2147483647
              minimum: 0
              type: integer
          title: Used
          type: object
        slots:
          additionalProperties:
            maximum: 2147483647
            minimum: 0
            type: integer
          maxProperties: 10000
          propertyNames:
            maxLength: 255
          title: Slots
          type: object
        resources:
          maxProperties: 10000
          patternProperties:
            ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$:
              items:
                maximum: 1125899906842624
                minimum: 0
                type: integer
              maxItems: 4
              minItems: 4
              type: array
          title: Resources
          type: object
        reserved:
          maxProperties: 10000
          patternProperties:
            ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$:
              $ref: '#/components/schemas/Reserved'
          title: Reserved
          type: object
        speeds:
          maxProperties: 10000
          patternProperties:
            ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$:
              maximum: 10
              minimum: 0.1
              type: number
          title: Speeds
          type: object
      required:
      - kind
      - scheduler
      title: Demand
      type: object
    Elastic:
      description: 'The word of an `elastic` program about one pool: its decision, its reason, its last action.


        It is sent about once a second. Its return tells the program that it still has the turn.


        Several programs may have a rule for the same pool: `acting` is only the one that holds its turn.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: elastic/1
          default: elastic/1
          title: Kind
          type: string
        who:
          maxLength: 255
          title: Who
          type: string
        host:
          maxLength: 255
          title: Host
          type: string
        pool:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Pool
          type: string
        turn:
          maxLength: 400
          title: Turn
          type: string
        acting:
          default: false
          title: Acting
          type: boolean
        lanes:
          items:
            maxLength: 255
            type: string
          maxItems: 100
          title: Lanes
          type: array
        site:
          default: ''
          maxLength: 255
          title: Site
          type: string
        minimum:
          maximum: 2147483647
          minimum: 0
          title: Minimum
          type: integer
        maximum:
          maximum: 2147483647
          minimum: 0
          title: Maximum
          type: integer
        wanted:
          maximum: 2147483647
          minimum: 0
          title: Wanted
          type: integer
        running:
          maximum: 2147483647
          minimum: 0
          title: Running
          type: integer
        leaving:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: Leaving
          type: integer
        why:
          default: ''
          maxLength: 1000
          title: Why
          type: string
        action:
          default: ''
          maxLength: 1000
          title: Action
          type: string
        action_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Action At
        trouble:
          default: ''
          maxLength: 1000
          title: Trouble
          type: string
      required:
      - host
      - kind
      - maximum
      - minimum
      - pool
      - running
      - turn
      - wanted
      - who
      title: Elastic
      type: object
    EndedLife:
      description: A life of a worker that is over, proved by the token of an attempt that it was granted.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        token:
          pattern: ^[0-9a-f]{32}$
          title: Token
          type: string
        planned:
          default: false
          title: Planned
          type: boolean
      required:
      - run
      - n
      - attempt
      - boot
      - token
      title: EndedLife
      type: object
    Ends:
      description: 'The answer: one item for each run that the store still has. Signed as orders are.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: ends/1
          default: ends/1
          title: Kind
          type: string
        token:
          pattern: ^[0-9a-z]{1,32}$
          title: Token
          type: string
        ends:
          items:
            $ref: '#/components/schemas/RunEnd'
          maxItems: 1000
          title: Ends
          type: array
      required:
      - kind
      - token
      title: Ends
      type: object
    Event:
      description: A change of a run, or of a task if `n` is set.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        owner:
          maxLength: 255
          title: Owner
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        key:
          default: ''
          maxLength: 255
          title: Key
          type: string
        n:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: N
        task:
          anyOf:
          - maxLength: 255
            type: string
          - type: 'null'
          default: null
          title: Task
        state:
          maxLength: 255
          title: State
          type: string
        attempt:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Attempt
        at:
          format: date-time
          title: At
          type: string
        message:
          default: ''
          maxLength: 1000
          title: Message
          type: string
        cause:
          anyOf:
          - maxLength: 255
            type: string
          - type: 'null'
          default: null
          title: Cause
        exit_code:
          anyOf:
          - maximum: 2147483647
            minimum: -2147483647
            type: integer
          - type: 'null'
          default: null
          title: Exit Code
        parent:
          anyOf:
          - pattern: ^[0-9a-hjkmnp-tv-z]{16}$
            type: string
          - type: 'null'
          default: null
          title: Parent
        parent_n:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Parent N
        paused:
          default: false
          title: Paused
          type: boolean
        used:
          anyOf:
          - $ref: '#/components/schemas/Used'
          - type: 'null'
          default: null
        progress:
          anyOf:
          - $ref: '#/components/schemas/KnownProgress'
          - type: 'null'
          default: null
      required:
      - run
      - owner
      - state
      - at
      title: Event
      type: object
    Events:
      description: 'Events of runs or tasks, by the routing keys `runs` and `tasks`.


        One may come twice, or after a later one: the latest `at` stands. A retry, rerun or skip opens an end again.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: events/1
          default: events/1
          title: Kind
          type: string
        events:
          items:
            $ref: '#/components/schemas/Event'
          maxItems: 10000
          minItems: 1
          title: Events
          type: array
      required:
      - events
      - kind
      title: Events
      type: object
    Extension:
      description: 'The answer to one heartbeat: these attempts'' leases begin anew at the sending of heartbeat `seq`.'
      properties:
        seq:
          maximum: 9223372036854775807
          minimum: 0
          title: Seq
          type: integer
        attempts:
          items:
            $ref: '#/components/schemas/AttemptPart'
          maxItems: 5000
          title: Attempts
          type: array
      required:
      - seq
      - attempts
      title: Extension
      type: object
    Grant:
      description: 'The attempt is yours. `seq` is the number of the claim: the lease counts from the sending of that claim.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        token:
          pattern: ^[0-9a-f]{32}$
          title: Token
          type: string
        seq:
          maximum: 9223372036854775807
          minimum: 0
          title: Seq
          type: integer
        run_site:
          anyOf:
          - $ref: '#/components/schemas/RunSite'
          - type: 'null'
          default: null
      required:
      - run
      - n
      - attempt
      - token
      - seq
      title: Grant
      type: object
    Heartbeat:
      description: A worker is alive, and holds these attempts. Every scheduler hears it, and answers for its own shards.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: heartbeat/1
          default: heartbeat/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        seq:
          maximum: 9223372036854775807
          minimum: 0
          title: Seq
          type: integer
        task_kind:
          $ref: '#/components/schemas/Kind'
        apps:
          items:
            pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
            type: string
          maxItems: 64
          title: Apps
          type: array
        site:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Site
          type: string
        host:
          maxLength: 255
          title: Host
          type: string
        member:
          anyOf:
          - maxLength: 255
            type: string
          - type: 'null'
          default: null
          title: Member
        slots:
          maximum: 100000
          minimum: 0
          title: Slots
          type: integer
        free:
          maximum: 100000
          minimum: 0
          title: Free
          type: integer
        load:
          default: 0.0
          maximum: 1000000.0
          minimum: 0
          title: Load
          type: number
        withheld:
          default: 0
          maximum: 100000
          minimum: 0
          title: Withheld
          type: integer
        limit:
          anyOf:
          - maximum: 100000
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Limit
        state:
          default: up
          enum:
          - up
          - draining
          - leaving
          title: State
          type: string
        attempts:
          items:
            $ref: '#/components/schemas/Held'
          maxItems: 5000
          title: Attempts
          type: array
        unlisted:
          default: 0
          maximum: 1000000
          minimum: 0
          title: Unlisted
          type: integer
        ended:
          items:
            $ref: '#/components/schemas/EndedLife'
          maxItems: 100
          title: Ended
          type: array
        digest:
          default: ''
          maxLength: 32
          title: Digest
          type: string
        attributes:
          anyOf:
          - $ref: '#/components/schemas/Attributes'
          - type: 'null'
          default: null
        folder:
          default: ''
          pattern: ^[0-9a-z]{0,32}$
          title: Folder
          type: string
        isolates:
          default: false
          title: Isolates
          type: boolean
        outlives:
          default: false
          title: Outlives
          type: boolean
        unproved:
          default: false
          title: Unproved
          type: boolean
        beside:
          items:
            maxLength: 255
            type: string
          maxItems: 100
          title: Beside
          type: array
        lost:
          items:
            $ref: '#/components/schemas/LostLane'
          maxItems: 100
          title: Lost
          type: array
        dedicated:
          items:
            pattern: ^(class|owner|project)=[a-z0-9-]{1,64}$
            type: string
          maxItems: 16
          title: Dedicated
          type: array
        disk_free_mib:
          anyOf:
          - maximum: 17592186044416
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Disk Free Mib
        cached:
          additionalProperties:
            maximum: 3600000
            minimum: 0
            type: integer
          maxProperties: 200
          propertyNames:
            maxLength: 16
          title: Cached
          type: object
      required:
      - boot
      - free
      - host
      - kind
      - seq
      - site
      - slots
      - task_kind
      - worker
      title: Heartbeat
      type: object
    Held:
      description: An attempt that a worker holds, with its proof.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        token:
          pattern: ^[0-9a-f]{32}$
          title: Token
          type: string
        boot:
          anyOf:
          - pattern: ^[0-9a-z]{1,32}$
            type: string
          - type: 'null'
          default: null
          title: Boot
        progress:
          anyOf:
          - $ref: '#/components/schemas/Progress'
          - type: 'null'
          default: null
      required:
      - run
      - n
      - attempt
      - token
      title: Held
      type: object
    Kind:
      description: The kinds of tasks. The first four have workers of their own; the scheduler sees to the others.
      enum:
      - env
      - stage
      - job
      - call
      - switch
      - workflow
      - approve
      title: Kind
      type: string
    KnownProgress:
      description: How far an attempt was at a moment, and when it will probably end.
      properties:
        share:
          anyOf:
          - maximum: 1
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Share
        words:
          default: ''
          maxLength: 100
          title: Words
          type: string
        at:
          format: date-time
          title: At
          type: string
        ends_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Ends At
        waits:
          default: false
          title: Waits
          type: boolean
      required:
      - at
      title: KnownProgress
      type: object
    LaneDemand:
      description: 'A scheduler''s demand for one lane: its slots in flight, and those of its ready tasks that are not blocked.'
      properties:
        in_flight:
          maximum: 2147483647
          minimum: 0
          title: In Flight
          type: integer
        ready:
          maximum: 2147483647
          minimum: 0
          title: Ready
          type: integer
        queued:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: Queued
          type: integer
        sites:
          maxProperties: 10000
          patternProperties:
            ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$:
              maximum: 2147483647
              minimum: 0
              type: integer
          title: Sites
          type: object
        heaviest:
          default: 1
          maximum: 2147483647
          minimum: 1
          title: Heaviest
          type: integer
        oldest_s:
          default: 0.0
          maximum: 1000000000.0
          minimum: 0
          title: Oldest S
          type: number
        mean_s:
          default: 0.0
          maximum: 1000000000.0
          minimum: 0
          title: Mean S
          type: number
        weight:
          default: 0.0
          maximum: 1000000000000.0
          minimum: 0
          title: Weight
          type: number
        in_reserve:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: In Reserve
          type: integer
        idle_since:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Idle Since
        next_slots:
          default: 0
          maximum: 2147483647
          minimum: 0
          title: Next Slots
          type: integer
        method:
          default: ''
          maxLength: 255
          title: Method
          type: string
      required:
      - in_flight
      - ready
      title: LaneDemand
      type: object
    Limit:
      description: 'How many of its slots a worker may fill from now on; None: all of them. Running attempts go on.'
      properties:
        slots:
          anyOf:
          - maximum: 100000
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Slots
        reason:
          default: ''
          maxLength: 1000
          title: Reason
          type: string
      title: Limit
      type: object
    LogChunk:
      description: 'A piece of an attempt''s log, at an offset (in characters) of its stream.


        A late or doubled piece does no harm.


        `token` is that of the report. `at` is the offset in both streams together, in the order in which they were read.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        token:
          pattern: ^[0-9a-f]{32}$
          title: Token
          type: string
        stream:
          enum:
          - stdout
          - stderr
          title: Stream
          type: string
        offset:
          maximum: 2147483647
          minimum: 0
          title: Offset
          type: integer
        at:
          anyOf:
          - maximum: 2147483647
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: At
        text:
          maxLength: 65536
          title: Text
          type: string
      required:
      - run
      - n
      - attempt
      - token
      - stream
      - offset
      - text
      title: LogChunk
      type: object
    Logs:
      description: Pieces of logs from one worker. They go to the queue of the reports of their attempts, before these.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: logs/1
          default: logs/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        chunks:
          items:
            $ref: '#/components/schemas/LogChunk'
          maxItems: 500
          minItems: 1
          title: Chunks
          type: array
      required:
      - boot
      - chunks
      - kind
      - worker
      title: Logs
      type: object
    LookAt:
      description: One look. `at` is a place, or the id of a job, which `end` kills first; `job` is as it was launched.
      properties:
        what:
          enum:
          - file
          - http
          - job
          - end
          title: What
          type: string
        at:
          maxLength: 2000
          title: At
          type: string
        done:
          default: ''
          maxLength: 2000
          title: Done
          type: string
        framework:
          default: ''
          maxLength: 255
          title: Framework
          type: string
        job:
          default: null
          title: Job
      required:
      - what
      - at
      title: LookAt
      type: object
    LostLane:
      description: 'A lane whose queue was deleted: earlier orders in it are gone, unless they were begun.'
      properties:
        lane:
          maxLength: 255
          title: Lane
          type: string
        ago_s:
          maximum: 86400
          minimum: 0
          title: Ago S
          type: number
      required:
      - lane
      - ago_s
      title: LostLane
      type: object
    MemberSeen:
      description: One member, as gossip sees it.
      properties:
        name:
          maxLength: 255
          title: Name
          type: string
        status:
          enum:
          - alive
          - leaving
          - left
          - failed
          title: Status
          type: string
        address:
          default: ''
          maxLength: 255
          title: Address
          type: string
        tags:
          additionalProperties:
            maxLength: 512
            type: string
          maxProperties: 100
          propertyNames:
            maxLength: 512
          title: Tags
          type: object
      required:
      - name
      - status
      title: MemberSeen
      type: object
    Members:
      description: 'Members, as gossip sees them. `full`: these are all members, not only those that changed.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: members/1
          default: members/1
          title: Kind
          type: string
        members:
          items:
            $ref: '#/components/schemas/MemberSeen'
          maxItems: 10000
          title: Members
          type: array
        full:
          default: false
          title: Full
          type: boolean
      required:
      - kind
      - members
      title: Members
      type: object
    NameTaken:
      description: This life of a worker has the name of another living worker, and must end. Signed as orders are.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: nametaken/1
          default: nametaken/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        host:
          maxLength: 255
          title: Host
          type: string
      required:
      - boot
      - host
      - kind
      - worker
      title: NameTaken
      type: object
    Order:
      description: 'One task to do. `body` is the rendered section of its kind (see `warrener.workflow.planning.definition`).


        `token` is set for direct calls only: the proof for (attempt, app). A claimed attempt gets its token by the grant.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        task_name:
          maxLength: 255
          title: Task Name
          type: string
        workflow:
          maxLength: 255
          title: Workflow
          type: string
        task_kind:
          $ref: '#/components/schemas/Kind'
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        body:
          additionalProperties: true
          title: Body
          type: object
        priority:
          default: 4
          maximum: 9
          minimum: 0
          title: Priority
          type: integer
        timeout_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Timeout S
        lease_s:
          default: 30.0
          maximum: 1000000000.0
          minimum: 0
          title: Lease S
          type: number
        weight:
          default: 1
          maximum: 2147483647
          minimum: 1
          title: Weight
          type: integer
        on_lost:
          default: retry
          enum:
          - retry
          - hold
          - fail
          title: On Lost
          type: string
        token:
          anyOf:
          - pattern: ^[0-9a-f]{32}$
            type: string
          - type: 'null'
          default: null
          title: Token
        isolated:
          default: false
          title: Isolated
          type: boolean
        progress:
          default: ''
          maxLength: 110
          title: Progress
          type: string
        first_attempt:
          default: 1
          maximum: 2147483647
          minimum: 1
          title: First Attempt
          type: integer
        iteration:
          default: 1
          maximum: 2147483647
          minimum: 1
          title: Iteration
          type: integer
        stale_outputs:
          default: []
          items:
            maxItems: 3
            minItems: 3
            prefixItems:
            - maximum: 2147483647
              minimum: 0
              type: integer
            - maximum: 2147483647
              minimum: 0
              type: integer
            - maximum: 2147483647
              minimum: 0
              type: integer
            type: array
          maxItems: 1000
          title: Stale Outputs
          type: array
        code_at:
          anyOf:
          - $ref: '#/components/schemas/PackAddress'
          - type: 'null'
          default: null
        run_site:
          anyOf:
          - $ref: '#/components/schemas/RunSite'
          - type: 'null'
          default: null
        gpus:
          anyOf:
          - items:
              maxLength: 255
              type: string
            maxItems: 1000
            type: array
          - type: 'null'
          default: null
          title: Gpus
      required:
      - run
      - n
      - attempt
      - task_name
      - workflow
      - task_kind
      - body
      title: Order
      type: object
    Orders:
      description: A bundle of orders, all claimed or all direct. The signature of the whole body is in the header `signature`.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: orders/1
          default: orders/1
          title: Kind
          type: string
        issued_at:
          format: date-time
          title: Issued At
          type: string
        orders:
          items:
            $ref: '#/components/schemas/Order'
          maxItems: 1000
          minItems: 1
          title: Orders
          type: array
        claim:
          default: true
          title: Claim
          type: boolean
        home:
          anyOf:
          - maximum: 1023
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Home
      required:
      - issued_at
      - kind
      - orders
      title: Orders
      type: object
    Outcome:
      description: How an attempt ended, by the word of its worker.
      enum:
      - succeeded
      - failed
      - cancelled
      title: Outcome
      type: string
    PackAddress:
      description: 'The signed address of a job''s code: `GET /packs/DIGEST/pieces/N?until_s=…&signature=…` at any gateway.'
      properties:
        pieces:
          maximum: 1000
          minimum: 1
          title: Pieces
          type: integer
        until_s:
          maximum: 9007199254740992
          minimum: 0
          title: Until S
          type: integer
        signature:
          pattern: ^[0-9a-f]{32}$
          title: Signature
          type: string
      required:
      - pieces
      - until_s
      - signature
      title: PackAddress
      type: object
    Progress:
      description: 'How far an attempt is: a share from 0 to 1, if it knows one, and its words.'
      properties:
        share:
          anyOf:
          - maximum: 1
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Share
        words:
          default: ''
          maxLength: 100
          title: Words
          type: string
        left_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Left S
        waits:
          default: false
          title: Waits
          type: boolean
        down:
          default: false
          title: Down
          type: boolean
      title: Progress
      type: object
    Receipt:
      description: The report of a claimed attempt is committed; forget it. `applied` is false for late and strange ones.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        applied:
          title: Applied
          type: boolean
      required:
      - run
      - n
      - attempt
      - applied
      title: Receipt
      type: object
    Refusal:
      description: 'The attempt is not yours: drop the order, or, with `back`, give it back for another worker.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        reason:
          maxLength: 1000
          title: Reason
          type: string
        seq:
          maximum: 9223372036854775807
          minimum: 0
          title: Seq
          type: integer
        back:
          default: false
          title: Back
          type: boolean
      required:
      - run
      - n
      - attempt
      - reason
      - seq
      title: Refusal
      type: object
    Report:
      description: How one attempt ended. `token` is the claim token, or the direct order's token if it was never claimed.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        token:
          pattern: ^[0-9a-f]{32}$
          title: Token
          type: string
        outcome:
          $ref: '#/components/schemas/Outcome'
        cause:
          anyOf:
          - $ref: '#/components/schemas/Cause'
          - type: 'null'
          default: null
        message:
          default: ''
          maxLength: 16384
          title: Message
          type: string
        output:
          default: null
          title: Output
        exit_code:
          anyOf:
          - maximum: 2147483647
            minimum: -2147483647
            type: integer
          - type: 'null'
          default: null
          title: Exit Code
        seconds:
          default: 0.0
          maximum: 1000000000.0
          minimum: 0
          title: Seconds
          type: number
        blames_host:
          default: false
          title: Blames Host
          type: boolean
        used:
          anyOf:
          - $ref: '#/components/schemas/Used'
          - type: 'null'
          default: null
        progress:
          anyOf:
          - $ref: '#/components/schemas/Progress'
          - type: 'null'
          default: null
        begun:
          default: true
          title: Begun
          type: boolean
      required:
      - run
      - n
      - attempt
      - token
      - outcome
      title: Report
      type: object
    Reports:
      description: 'Reports of one worker, to the shard of the first or the home that their orders named.


        `boot` is the life in which these attempts ran.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: reports/1
          default: reports/1
          title: Kind
          type: string
        worker:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Worker
          type: string
        boot:
          pattern: ^[0-9a-z]{1,32}$
          title: Boot
          type: string
        reports:
          items:
            $ref: '#/components/schemas/Report'
          maxItems: 500
          minItems: 1
          title: Reports
          type: array
      required:
      - boot
      - kind
      - reports
      - worker
      title: Reports
      type: object
    Reserved:
      description: 'A reservation: its task starts within so many seconds, if that is known, and leaves `spare` room to
        others.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        within_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Within S
        spare:
          items:
            maximum: 1125899906842624
            minimum: 0
            type: integer
          maxItems: 4
          minItems: 4
          title: Spare
          type: array
      required:
      - run
      - n
      - spare
      title: Reserved
      type: object
    RollCall:
      description: A scheduler asks every worker for a heartbeat now, and the workers in `describe` for their attributes
        too.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: rollcall/1
          default: rollcall/1
          title: Kind
          type: string
        describe:
          items:
            pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
            type: string
          maxItems: 10000
          title: Describe
          type: array
      title: RollCall
      type: object
      required:
      - kind
    RunEnd:
      description: Whether a run is over.
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        over_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Over S
        retriable:
          default: false
          title: Retriable
          type: boolean
      required:
      - run
      title: RunEnd
      type: object
    RunRequest:
      description: One run asked for. The same `owner` and `key` always give the same run.
      properties:
        key:
          maxLength: 200
          minLength: 1
          pattern: ^[^\x00-\x1f\x7f]+$
          title: Key
          type: string
        params:
          additionalProperties: true
          title: Params
          type: object
        priority:
          anyOf:
          - maximum: 9
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Priority
        logical_time:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Logical Time
        tags:
          items:
            pattern: ^[^\x00-\x20\x7f,]{1,64}$
            type: string
          maxItems: 20
          title: Tags
          type: array
        note:
          default: ''
          maxLength: 1000
          title: Note
          type: string
        task_class:
          anyOf:
          - pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
            type: string
          - type: 'null'
          default: null
          title: Task Class
        not_before:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Not Before
        expires:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires
        project:
          anyOf:
          - pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
            type: string
          - type: 'null'
          default: null
          title: Project
      required:
      - key
      title: RunRequest
      type: object
    RunSite:
      description: The site with the folder of a run, for a job that is a guest at another one.
      properties:
        name:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Name
          type: string
        folder:
          default: ''
          pattern: ^[0-9a-z]{0,32}$
          title: Folder
          type: string
        patience_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Patience S
      required:
      - name
      title: RunSite
      type: object
    Severity:
      description: The urgency of an alert. Quiet hours hold back all but critical ones.
      enum:
      - critical
      - error
      - warning
      - info
      title: Severity
      type: string
    Sighting:
      description: 'The result of a look.


        A place is `there` or `absent`, and its `mark` changes when it does. A job is `running`, has `succeeded` or

        `failed`, or is `absent`. `down`: the target cannot be asked now. `refused`: this worker must not ask it.'
      properties:
        state:
          enum:
          - there
          - absent
          - running
          - succeeded
          - failed
          - down
          - refused
          title: State
          type: string
        mark:
          default: ''
          maxLength: 1000
          title: Mark
          type: string
        says:
          default: ''
          maxLength: 1000
          title: Says
          type: string
        output:
          default: null
          title: Output
      required:
      - state
      title: Sighting
      type: object
    Sightings:
      description: The answer, in the order of the looks, under `look.<worker>.<token>`.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: sightings/1
          default: sightings/1
          title: Kind
          type: string
        sightings:
          items:
            $ref: '#/components/schemas/Sighting'
          maxItems: 10
          title: Sightings
          type: array
      required:
      - kind
      - sightings
      title: Sightings
      type: object
    Stop:
      description: 'Stop this attempt: it is cancelled, or no longer yours.'
      properties:
        run:
          pattern: ^[0-9a-hjkmnp-tv-z]{16}$
          title: Run
          type: string
        n:
          maximum: 2147483647
          minimum: 0
          title: N
          type: integer
        attempt:
          maximum: 2147483647
          minimum: 1
          title: Attempt
          type: integer
        reason:
          enum:
          - cancelled
          - not yours
          title: Reason
          type: string
      required:
      - run
      - n
      - attempt
      - reason
      title: Stop
      type: object
    Submit:
      description: Runs of one workflow. Answered by `accepted/1` on `reply_to` after the commit, if that is set.
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: submit/1
          default: submit/1
          title: Kind
          type: string
        owner:
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Owner
          type: string
        workflow:
          additionalProperties: true
          title: Workflow
          type: object
        runs:
          items:
            $ref: '#/components/schemas/RunRequest'
          maxItems: 10000
          minItems: 1
          title: Runs
          type: array
      required:
      - kind
      - owner
      - runs
      - workflow
      title: Submit
      type: object
    Used:
      description: The resources that an attempt used with all of its processes, beside those that it asked for.
      properties:
        memory_bytes:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Memory Bytes
        cpu_s:
          anyOf:
          - maximum: 1000000000.0
            minimum: 0
            type: number
          - type: 'null'
          default: null
          title: Cpu S
        read_bytes:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Read Bytes
        written_bytes:
          anyOf:
          - maximum: 9223372036854775807
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Written Bytes
        asked:
          $ref: '#/components/schemas/Asked'
          default:
            cpus: null
            memory_bytes: null
            gpus: null
            disk_bytes: null
            nodes: null
            tasks: null
      title: Used
      type: object
    Wake:
      description: 'The store has news for the owners of these shards: a run, an intent.


        This is a hint; schedulers look by themselves too.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: wake/1
          default: wake/1
          title: Kind
          type: string
        shards:
          items:
            maximum: 1023
            minimum: 0
            type: integer
          maxItems: 1024
          title: Shards
          type: array
        dispatch:
          default: false
          title: Dispatch
          type: boolean
      required:
      - kind
      - shards
      title: Wake
      type: object
    WholeLog:
      description: 'A page of a whole log.


        `next` is where the following one starts; None after the last one.


        `kept` is false if the site has no more of this log than the store.'
      properties:
        to:
          default: ''
          maxLength: 255
          title: To
          type: string
        expires_at:
          anyOf:
          - format: date-time
            type: string
          - type: 'null'
          default: null
          title: Expires At
        kid:
          default: ''
          pattern: ^[0-9a-f]{0,32}$
          title: Kid
          type: string
        project:
          default: default
          pattern: ^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$
          title: Project
          type: string
        kind:
          const: whole-log/1
          default: whole-log/1
          title: Kind
          type: string
        kept:
          default: true
          title: Kept
          type: boolean
        pieces:
          items:
            $ref: '#/components/schemas/WholePiece'
          maxItems: 10000
          title: Pieces
          type: array
        next:
          anyOf:
          - maximum: 1099511627776
            minimum: 0
            type: integer
          - type: 'null'
          default: null
          title: Next
      title: WholeLog
      type: object
      required:
      - kind
    WholePiece:
      description: A piece of one stream.
      properties:
        stream:
          enum:
          - stdout
          - stderr
          title: Stream
          type: string
        text:
          maxLength: 65536
          title: Text
          type: string
      required:
      - stream
      - text
      title: WholePiece
      type: object
