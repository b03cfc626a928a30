name: keep logs
description: Uploads the logs of the builds, of `make soak`, and of the nodes of failed tests.

inputs:
  name:
    description: Distinguishes the job from the others of its run.
    required: true

runs:
  using: composite
  steps:
    # An archive, because an artifact's file names may not contain characters such as a colon.
    - shell: bash
      run: |
        shopt -s nullglob
        mkdir -p build/soak
        find build/soak build/*.log /tmp/pytest-of-* -type f \
          \( -path 'build/*' -o -name '*.log' \) -print0 |
          tar --create --gzip --file logs.tar.gz --null --files-from -
    # Also if a file was unreadable or still growing.
    - if: always()
      uses: actions/upload-artifact@v4
      with:
        name: logs-${{ inputs.name }}-${{ github.run_attempt }}
        path: logs.tar.gz
