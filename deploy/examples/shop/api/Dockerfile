FROM python:3.15
RUN pip install --no-cache-dir flask gunicorn psycopg
WORKDIR /app
COPY app.py start.sh ./
USER nobody
EXPOSE 8000
CMD ["sh", "start.sh"]
