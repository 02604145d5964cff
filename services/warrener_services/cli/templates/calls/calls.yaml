# Tasks that call your own Python functions, which are defined in prices.py.
#
#     warrener up --app prices                       # start it in this directory
#     warrener run calls.yaml

workflow: calls
params:
  euros: {type: number, min: 0, default: 20}

tasks:
  taxed:
    call: {function: prices.with_tax, args: {euros: "{{ params.euros }}"}}

  label:                        # depends on `taxed`, because it uses that output
    call: {function: prices.label, args: {euros: "{{ tasks.taxed.output }}"}}
