# wherry stack deploy -c examples/wordpress/compose.yaml blog
services:
  db:
    image: mariadb
    environment:
      MARIADB_ROOT_PASSWORD: ${DB_PASSWORD:?choose one}
      MARIADB_DATABASE: wordpress
    volumes: [db_data:/var/lib/mysql]
    healthcheck:
      test: mariadb -h 127.0.0.1 -p"$$MARIADB_ROOT_PASSWORD" -e 'SELECT 1'
      interval: 5s
  web:
    image: wordpress
    depends_on:
      db: {condition: service_healthy}
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_USER: root
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD}
    volumes: [./html:/var/www/html]
    ports: ["8080:80"]
volumes:
  db_data:
