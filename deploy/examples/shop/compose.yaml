# nginx, an API with replicas on several hosts, and PostgreSQL. docs/guides/services.md runs it step by step.
# Every host has the same copy of this directory. "tsflannel spread" says which services it runs.
name: shop

services:
  proxy:
    image: nginx:1
    depends_on:
      api: { condition: service_healthy }
    restart: unless-stopped
    ports: ["80:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro"]

  api:
    build: api
    depends_on:
      db: { condition: service_healthy }
    restart: unless-stopped
    labels:
      # "backend" is one address for the healthy replicas on all hosts.
      io.tsflannel.service: backend
    environment:
      PGHOST: db
      PGUSER: shop
      PGPASSWORD: ${DB_PASSWORD:?set it in .env}
    healthcheck:
      test: [CMD, curl, -fsS, "http://localhost:8000/health"]
      interval: 2s
      start_period: 30s

  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in .env}
    volumes:
      - data:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: [CMD, pg_isready, --host=localhost, --username=shop]
      interval: 2s
      start_period: 30s

volumes:
  data:

networks:
  # Created once for all hosts with "tsflannel network create shop".
  default:
    name: shop
    external: true
