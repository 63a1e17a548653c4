# Made from the table of faults (crates/logic/src/health/faults.rs). Every member tells of the whole pool, so that one that
# is asked is enough, and several make one alert.
groups:
  - name: mortar
    interval: 15s
    rules:
      - alert: MortarUnobserved
        expr: absent(mortar_pool_quorum)
        for: 1m
        labels:
          severity: error
        annotations:
          summary: No node of the pool gives metrics.
          description: Does Prometheus reach port 24010 of a member, and does mortard run there?
      - alert: MortarBrickDown
        expr: max without (instance, job) (mortar_finding{code="brick-down"}) > 0
        annotations:
          summary: 'A brick''s process does not run, or does not answer.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain brick-down'
      - alert: MortarDataUnreachable
        expr: max without (instance, job) (mortar_finding{code="data-unreachable"}) > 0
        annotations:
          summary: 'No brick of a replica set answers: the files on it cannot be reached.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain data-unreachable'
      - alert: MortarWriteQuorum
        expr: max without (instance, job) (mortar_finding{code="write-quorum"}) > 0
        annotations:
          summary: 'Too few bricks of a replica set answer for it to be used.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain write-quorum'
      - alert: MortarNodeDown
        expr: max without (instance, job) (mortar_finding{code="node-down"}) > 0
        annotations:
          summary: 'A member''s host answers, and the node''s daemon does not run there.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain node-down'
      - alert: MortarNodeSilent
        expr: max without (instance, job) (mortar_finding{code="node-silent"}) > 0
        annotations:
          summary: 'A member does not answer at all: it is switched off, hangs, or is cut off.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain node-silent'
      - alert: MortarNetworkCut
        expr: max without (instance, job) (mortar_finding{code="network-cut"}) > 0
        annotations:
          summary: 'Members that run do not reach each other.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain network-cut'
      - alert: MortarDiskFull
        expr: max without (instance, job) (mortar_finding{code="disk-full"}) > 0
        annotations:
          summary: 'The disk of a brick is full, or nearly.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain disk-full'
      - alert: MortarInodesFull
        expr: max without (instance, job) (mortar_finding{code="inodes-full"}) > 0
        annotations:
          summary: 'The file system of a brick has no inodes left, or few.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain inodes-full'
      - alert: MortarFolderFilling
        expr: max without (instance, job) (mortar_finding{code="folder-filling"}) > 0
        annotations:
          summary: 'A folder, user or group is beyond the soft limit of its quota.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain folder-filling'
      - alert: MortarSnapshotMissing
        expr: max without (instance, job) (mortar_finding{code="snapshot-missing"}) > 0
        annotations:
          summary: 'A brick lacks snapshots that its replica set should have.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain snapshot-missing'
      - alert: MortarScheduleFailing
        expr: max without (instance, job) (mortar_finding{code="schedule-failing"}) > 0
        annotations:
          summary: 'A schedule cannot take its snapshot.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain schedule-failing'
      - alert: MortarRestoreUnfinished
        expr: max without (instance, job) (mortar_finding{code="restore-unfinished"}) > 0
        annotations:
          summary: 'A restore or a clone has ended half-way.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain restore-unfinished'
      - alert: MortarMirrorFailing
        expr: max without (instance, job) (mortar_finding{code="mirror-failing"}) > 0
        annotations:
          summary: 'A mirror cannot send its snapshot.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain mirror-failing'
      - alert: MortarMirrorLate
        expr: max without (instance, job) (mortar_finding{code="mirror-late"}) > 0
        annotations:
          summary: 'The second site is far behind.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain mirror-late'
      - alert: MortarPromotionUnfinished
        expr: max without (instance, job) (mortar_finding{code="promotion-unfinished"}) > 0
        annotations:
          summary: 'A secondary is on its way to becoming the primary.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain promotion-unfinished'
      - alert: MortarDiskReadOnly
        expr: max without (instance, job) (mortar_finding{code="disk-read-only"}) > 0
        annotations:
          summary: 'The file system of a brick is read-only.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain disk-read-only'
      - alert: MortarDiskErrors
        expr: max without (instance, job) (mortar_finding{code="disk-errors"}) > 0
        annotations:
          summary: 'The disk of a brick fails to read or write.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain disk-errors'
      - alert: MortarDiskRots
        expr: max without (instance, job) (mortar_finding{code="disk-rots"}) > 0
        annotations:
          summary: 'Blocks of a brick did not fit their checksums, and were repaired.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain disk-rots'
      - alert: MortarFilesDamaged
        expr: max without (instance, job) (mortar_finding{code="files-damaged"}) > 0
        annotations:
          summary: 'Files of a brick do not fit their checksums, and no copy has repaired them.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain files-damaged'
      - alert: MortarDiskSlow
        expr: max without (instance, job) (mortar_finding{code="disk-slow"}) > 0
        annotations:
          summary: 'The disk of a brick takes very long for each request, or does not answer.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain disk-slow'
      - alert: MortarPoolQuorum
        expr: max without (instance, job) (mortar_finding{code="pool-quorum"}) > 0
        annotations:
          summary: 'Most members of the pool do not answer: its configuration cannot be changed.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain pool-quorum'
      - alert: MortarLogUnwritable
        expr: max without (instance, job) (mortar_finding{code="log-unwritable"}) > 0
        annotations:
          summary: 'A member cannot write the pool''s log.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain log-unwritable'
      - alert: MortarSplitBrain
        expr: max without (instance, job) (mortar_finding{code="split-brain"}) > 0
        annotations:
          summary: 'Copies of a file differ, and nothing says which one is right.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain split-brain'
      - alert: MortarHealStalled
        expr: max without (instance, job) (mortar_finding{code="heal-stalled"}) > 0
        annotations:
          summary: 'Something waits for its heal, and nothing moves.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain heal-stalled'
      - alert: MortarBrickNeeded
        expr: max without (instance, job) (mortar_finding{code="brick-needed"}) > 0
        annotations:
          summary: 'A brick must not stop yet, although all bricks of its set run.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain brick-needed'
      - alert: MortarClockSkew
        expr: max without (instance, job) (mortar_finding{code="clock-skew"}) > 0
        annotations:
          summary: 'The clocks of members differ by more than a second.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain clock-skew'
      - alert: MortarVersionsDiffer
        expr: max without (instance, job) (mortar_finding{code="versions-differ"}) > 0
        annotations:
          summary: 'Members or processes run different versions of Mortar.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain versions-differ'
      - alert: MortarCertificateChanged
        expr: max without (instance, job) (mortar_finding{code="certificate-changed"}) > 0
        annotations:
          summary: 'Where a member should be, a host answers that the pool does not know.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain certificate-changed'
      - alert: MortarAddressChanged
        expr: max without (instance, job) (mortar_finding{code="address-changed"}) > 0
        annotations:
          summary: 'A member''s name leads nowhere, or to another node.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain address-changed'
      - alert: MortarClientRefused
        expr: max without (instance, job) (mortar_finding{code="client-refused"}) > 0
        annotations:
          summary: 'A host asks for a volume and is refused.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain client-refused'
      - alert: MortarClientCutOff
        expr: max without (instance, job) (mortar_finding{code="client-cut-off"}) > 0
        annotations:
          summary: 'A client reaches some bricks of a volume and not others that run.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain client-cut-off'
      - alert: MortarKeyCloned
        expr: max without (instance, job) (mortar_finding{code="key-cloned"}) > 0
        annotations:
          summary: 'Several hosts use one key.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain key-cloned'
      - alert: MortarVolumeOpen
        expr: max without (instance, job) (mortar_finding{code="volume-open"}) > 0
        annotations:
          summary: 'Every host that reaches the bricks may use a volume, as root.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain volume-open'
      - alert: MortarRebalanceWaits
        expr: max without (instance, job) (mortar_finding{code="rebalance-waits"}) > 0
        annotations:
          summary: 'A rebalance or a removal of bricks does not go on.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain rebalance-waits'
      - alert: MortarGrowthWaits
        expr: max without (instance, job) (mortar_finding{code="growth-waits"}) > 0
        annotations:
          summary: 'The growth of a volume does not go on.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain growth-waits'
      - alert: MortarReplacementDue
        expr: max without (instance, job) (mortar_finding{code="replacement-due"}) > 0
        annotations:
          summary: 'A lost brick is about to be replaced by a new one in a spare.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain replacement-due'
      - alert: MortarReplacementHeld
        expr: max without (instance, job) (mortar_finding{code="replacement-held"}) > 0
        annotations:
          summary: 'A lost brick is not replaced, although the pool has spares.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain replacement-held'
      - alert: MortarSpareUnfit
        expr: max without (instance, job) (mortar_finding{code="spare-unfit"}) > 0
        annotations:
          summary: 'A spare could not take a brick.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain spare-unfit'
      - alert: MortarMaintenance
        expr: max without (instance, job) (mortar_finding{code="maintenance"}) > 0
        annotations:
          summary: 'The pool is in maintenance, and changes no brick by itself.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain maintenance'
      - alert: MortarReplicasTogether
        expr: max without (instance, job) (mortar_finding{code="replicas-together"}) > 0
        annotations:
          summary: 'Copies of the same files are on one host.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain replicas-together'
      - alert: MortarNoWitness
        expr: max without (instance, job) (mortar_finding{code="no-witness"}) > 0
        annotations:
          summary: 'Nobody decides which of two copies is right when they lose each other.'
          description: '{{ $labels.subject }}. What to do: mortar status. More: mortar explain no-witness'
