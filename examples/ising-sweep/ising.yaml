workflow: ising
params: {seeds: 3, sweeps: 500}
publish: [means/, magnetization.png]
tasks:
  build:
    outputs: ising
    shell: cc -O2 -o {{ outputs }} ising.c -lm
  simulate:
    for_each: {table: conditions.csv, matrix: {seed: range(params.seeds)}}
    inputs: ising
    templates: {deck.in: deck.template}
    outputs: runs/{{ condition }}/{{ seed }}.txt
    shell: "{{ inputs }} deck.in > {{ outputs }}"
  mean:
    inputs: runs/{{ condition }}/{{ seed }}.txt
    outputs: means/{{ condition }}.txt
    shell: awk -v T={{ temperature }} '{sum += $1} END {print T, sum / NR}' {{ inputs }} > {{ outputs }}
  plot:
    inputs: means/{{ condition }}.txt
    outputs: magnetization.png
    script: plot.py
