# Image of the bundled project. Runs a web server, a node or any management command.
#
#   docker build -f deploy/docker/Dockerfile -t distcron .
FROM python:3.15-slim-bookworm

# As PID 1, tini reaps the orphaned subprocesses of jobs and forwards SIGTERM.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends tini \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 10001 --create-home distcron \
 && install -d -o distcron /srv/distcron/data /srv/distcron/static

WORKDIR /srv/distcron/app
COPY requirements.txt ./
RUN pip install --no-cache-dir -r requirements.txt
COPY . ./
# A container cannot write bytecode here, so each process would otherwise compile the code again.
RUN python -m compileall -q .

ENV PYTHONUNBUFFERED=1 \
    DISTCRON_DATA_DIR=/srv/distcron/data \
    DJANGO_STATIC_ROOT=/srv/distcron/static \
    WEB_BIND=0.0.0.0:8000
USER 10001
RUN python manage.py collectstatic --noinput

EXPOSE 8000
# Kubernetes has no setting for the open-file limit. A lower hard limit only prints an error.
ENTRYPOINT ["tini", "--", "sh", "-c", "ulimit -Sn 65535; exec \"$@\"", "sh"]
CMD ["gunicorn", "-c", "project/gunicorn.conf.py", "project.wsgi"]
