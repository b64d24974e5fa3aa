-- The schema of TestImportWholeSchema. Empty lines separate the statements, and $db is the database.
CREATE TABLE country (code CHAR(2) PRIMARY KEY, name VARCHAR(40) NOT NULL, vat DECIMAL(4, 2) NOT NULL)

CREATE TABLE customer (
  id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(60) NOT NULL, country CHAR(2), prefs JSON,
  spent DECIMAL(12, 2) NOT NULL DEFAULT 0,
  FOREIGN KEY (country) REFERENCES country (code) ON DELETE SET NULL ON UPDATE CASCADE)

CREATE TABLE basket (
  customer_id INT NOT NULL, no INT NOT NULL, note VARCHAR(60) NOT NULL DEFAULT '', PRIMARY KEY (customer_id, no),
  FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE)

CREATE TABLE article (
  customer_id INT NOT NULL, basket_no INT NOT NULL, isbn BIGINT NOT NULL, copies INT NOT NULL,
  price DECIMAL(8, 2) NOT NULL, amount DECIMAL(10, 2), PRIMARY KEY (customer_id, basket_no, isbn),
  FOREIGN KEY (customer_id, basket_no) REFERENCES basket (customer_id, no) ON DELETE CASCADE ON UPDATE CASCADE)

-- MySQL 9.7 cascades this self-reference only on connections that were reset, so the twin would differ.
CREATE TABLE message (
  customer_id INT NOT NULL, no INT NOT NULL, reply_to INT, body TEXT, PRIMARY KEY (customer_id, no),
  FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE
  /*M! , FOREIGN KEY (customer_id, reply_to) REFERENCES message (customer_id, no) ON DELETE CASCADE */)

CREATE TABLE audit (customer_id INT NOT NULL, what VARCHAR(200) NOT NULL, KEY (customer_id))

CREATE TABLE visit (
  customer_id INT NOT NULL, page VARCHAR(20), detail JSON,
  FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE)

CREATE TABLE reminder (customer_id INT PRIMARY KEY, sent MEDIUMTEXT NOT NULL, wrong INT NOT NULL DEFAULT 0)

CREATE FUNCTION gross(net DECIMAL(10, 2)) RETURNS DECIMAL(10, 2) DETERMINISTIC RETURN net * 1.2

CREATE FUNCTION baskets_noted(who INT, wanted VARCHAR(60)) RETURNS INT READS SQL DATA
  RETURN (SELECT COUNT(*) FROM $db.basket WHERE customer_id = who AND note = wanted)

CREATE PROCEDURE add_article(who INT, basket INT, book BIGINT, n INT)
BEGIN
  INSERT IGNORE INTO article (customer_id, basket_no, isbn, copies, price) VALUES (who, basket, book, n, 9.5);
END

CREATE VIEW totals AS
  SELECT customer_id, basket_no, SUM(amount) AS net, gross(SUM(amount)) AS due FROM article GROUP BY 1, 2

CREATE SQL SECURITY INVOKER VIEW best AS
  SELECT c.id, c.name, t.due FROM customer c JOIN totals t ON t.customer_id = c.id WHERE t.net > 20

CREATE TRIGGER price_second BEFORE INSERT ON article FOR EACH ROW SET NEW.amount = NEW.amount - 1

CREATE TRIGGER price_first BEFORE INSERT ON article FOR EACH ROW PRECEDES price_second
  SET NEW.amount = NEW.copies * NEW.price

CREATE TRIGGER $db.add_spent AFTER INSERT ON $db.article FOR EACH ROW
  UPDATE $db.customer SET spent = spent + NEW.amount WHERE id = NEW.customer_id

SET sql_mode = 'PIPES_AS_CONCAT,ANSI_QUOTES,NO_BACKSLASH_ESCAPES', NAMES latin1

CREATE TRIGGER log_name AFTER UPDATE ON customer FOR EACH ROW
BEGIN
  IF OLD."name" <> NEW."name" THEN
    INSERT INTO "audit" (customer_id, what) VALUES (NEW.id, 'café\' || OLD."name");
  END IF;
END

SET sql_mode = DEFAULT, NAMES utf8mb4

CREATE EVENT remind ON SCHEDULE EVERY 1 SECOND DO UPDATE reminder SET sent = CONCAT(sent, ' x')

CREATE EVENT retired ON SCHEDULE EVERY 1 SECOND DISABLE COMMENT 'ENABLE' DO UPDATE reminder SET wrong = 1
