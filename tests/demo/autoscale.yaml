# Laid over compose.yaml: web has as many instances as it takes. Only the scale-down window is not the default.
services:
  web:
    x-skein:
      autoscale:
        min: 2
        max: 6
        down: { window: 5s }
