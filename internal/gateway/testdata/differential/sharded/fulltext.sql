# Relevance and the 50% threshold of MyISAM depend on the rows of all shards.
@loose DROP TABLE IF EXISTS customer, item
CREATE TABLE customer (id BIGINT PRIMARY KEY, name VARCHAR(20))
CREATE TABLE item (k INT PRIMARY KEY, note TEXT, twice INT AS (k * 2), FULLTEXT (note)) ENGINE=MyISAM
@loose INSERT INTO customer (id, name) VALUES (1,'Ann'), (2,'Bob'), (3,'Cy'), (4,'Di')
@loose INSERT INTO item (k, note) VALUES (1,'apple pear plum'), (2,'apple apple melon'), (3,'melon'), (4,'apple'), (5,'plum'), (6,'plum'), (7,'plum'), (8,NULL)
SELECT k, twice FROM item WHERE MATCH (note) AGAINST ('apple')
SELECT COUNT(*) FROM item WHERE MATCH (note) AGAINST ('plum')
SELECT MATCH (note) AGAINST ('apple') FROM item WHERE k = 2
@bag SELECT k FROM item WHERE MATCH (note) AGAINST ('pear' WITH QUERY EXPANSION)
@exec SELECT name FROM customer, item WHERE id = k AND MATCH (note) AGAINST ('+apple' IN BOOLEAN MODE) ORDER BY MATCH (note) AGAINST ('apple') DESC LIMIT 2
@bag SELECT name FROM item, customer WHERE id = twice AND MATCH (note) AGAINST ('apple')
@bag SELECT k FROM item a WHERE EXISTS (SELECT 1 FROM item b WHERE b.k = a.k AND MATCH (b.note) AGAINST ('apple'))
START TRANSACTION READ ONLY
SELECT k FROM item WHERE MATCH (note) AGAINST ('melon') LIMIT 1
COMMIT
DROP TABLE IF EXISTS customer, item
