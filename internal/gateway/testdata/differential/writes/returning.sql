# The columns of RETURNING have the same types for every row.
CREATE TABLE job (id INT PRIMARY KEY, owner INT) /* SHARD BY (id) */
CREATE TABLE person (id INT PRIMARY KEY, name VARCHAR(9), pay DECIMAL(9,2), born DATE) /* SHARD BY (id) */
INSERT INTO job VALUES (1,10), (4,40), (5,50)
INSERT INTO person VALUES (40,'ann',1.5,'2000-01-01'), (50,'bo',100,NULL)
@mariadb @undone job DELETE FROM job ORDER BY id RETURNING id, (SELECT name FROM person WHERE person.id = job.owner)
@mariadb @undone job DELETE FROM job ORDER BY id RETURNING (SELECT pay FROM person WHERE person.id = job.owner) p, (SELECT born FROM person WHERE person.id = job.owner) b, job.*
@mariadb @undone job DELETE FROM job ORDER BY id RETURNING id * (SELECT person.id * 10000000000 FROM person WHERE person.id = job.owner)
@mariadb @undone job DELETE FROM job WHERE owner = 0 RETURNING (SELECT name FROM person WHERE person.id = job.owner)
@mariadb @undone person INSERT INTO person VALUES (1,NULL,NULL,NULL), (4,'cy',2,'2001-01-01') RETURNING name, pay + 1, born
@mariadb @undone person REPLACE INTO person VALUES (1,NULL,NULL,NULL), (40,'cy',2,'2001-01-01') RETURNING name, pay + 1, born
@mariadb @undone person INSERT INTO person (id) VALUES (1), (40) ON DUPLICATE KEY UPDATE pay = 3 RETURNING name, pay + 1, born
