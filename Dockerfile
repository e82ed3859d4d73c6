# Image with the whole artifact and its environment: docker build -t unlocked .
#   docker run --rm -v "$PWD/out:/out" unlocked acid_figure_1 --config results=/out/results figures=/out/figures
#   docker run --rm unlocked test
# Arguments after the image's name are passed to reproduce.py. To use an NVIDIA GPU, add --gpus all and device=cuda.
FROM python:3.15-slim
# Triton builds a small C module before its first kernel
RUN apt-get update \
    && apt-get install -y --no-install-recommends git gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /unlocked
COPY requirements.lock pyproject.toml setup.py README.md reproduce.py ./
COPY src src
RUN python3 -c "import reproduce; reproduce.make_environment()"
# compile now, because users of the image may not be allowed to write to it
RUN .venv/bin/python -m compileall -qq -j 0 .venv || true
COPY . .
ENTRYPOINT ["python3", "reproduce.py"]
