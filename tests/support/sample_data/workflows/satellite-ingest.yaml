workflow: satellite-ingest
version: "3.1"
description: Corrects the tiles of one Sentinel-2 orbit, and joins them into a mosaic.
params:
  orbit: {type: integer, min: 1, max: 143, default: 22, description: The relative orbit number.}
  tiles: {type: list, default: [32UMU, 32UNU], description: The tiles to process.}
  max_cloud_cover: {type: number, min: 0, max: 1, default: 0.6}
  token: {type: secret, default: "secret://copernicus", description: The access token for the archive.}
schedule: {cron: "15 */6 * * *"}
tasks:
  search: {call: {function: imagery.process, args: {step: Searching, tile: "orbit {{ params.orbit }}"}}}
  download:
    needs: [search]
    for_each: params.tiles
    call: {function: imagery.process, args: {step: Downloading, tile: "{{ item }}"}}
  mask-clouds:
    needs: [{task: download, each: true}]
    call: {function: imagery.process, args: {step: Masking, tile: "{{ item }}"}}
  calibrate:
    needs: [{task: download, each: true}]
    call: {function: imagery.process, args: {step: Calibrating, tile: "{{ item }}"}}
  mosaic:
    needs: [mask-clouds, calibrate]
    call: {function: imagery.process, args: {step: Joining, tile: all}}
    produces: ["mosaics/{{ params.orbit }}"]
  flag-clouds:
    when: tasks.mosaic.output.cloud_cover > params.max_cloud_cover
    call: {function: imagery.process, args: {step: Flagging, tile: all}}
