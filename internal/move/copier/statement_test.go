package copier

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestCheckStatement checks that a statement stops the copier if it changes a copied table or its
// database, but not if it only mentions the table.
func TestCheckStatement(t *testing.T) {
	item, err := move.NewTable("shop", &catalog.Table{
		Name:    "item",
		Columns: []catalog.Column{{Name: "id", Type: catalog.ParseType("int", "")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	c := &copier{Config: Config{Tables: []Table{{Table: item}}}}
	for _, s := range []struct {
		text     string
		wantStop bool
	}{
		{"ALTER TABLE item ADD x INT", true}, {"DROP TABLE `item`", true}, {"TRUNCATE item", true},
		{"CREATE INDEX x ON item (id)", true}, {"DROP DATABASE shop", true},
		{"CREATE DEFINER=`a`@`%` TRIGGER t BEFORE INSERT ON item FOR EACH ROW SET @a = 1", true},
		{"CREATE OR REPLACE TABLE item (a INT)", true}, {"RENAME TABLE item TO old", true},
		{"CREATE TABLE IF NOT EXISTS shop.other (item INT)", false}, {"CREATE TABLE other(item INT)", false},
		{"CREATE TABLE other LIKE item", false},
		{"CREATE ALGORITHM=MERGE VIEW v AS SELECT * FROM item", false},
		{"CREATE PROCEDURE p() DELETE FROM item", false}, {"ANALYZE TABLE item", false}, {"DROP TABLE items", false},
		{"ALTER TABLE other ADD COLUMN item INT", false},
		{"ALTER TABLE other ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES item (id)", false},
		{"CREATE TABLE IF NOT EXISTS item (id INT)", false},
		{"CREATE TABLE IF NOT EXISTS `shop`.`item` (id INT) AS SELECT 1 AS id", false},
		{"CREATE OR REPLACE DATABASE shop", true},
		{"ALTER TABLE `shop`.`item` AUTO_INCREMENT = 7", false}, {"ALTER TABLE item auto_increment=7", false},
		{"ALTER TABLE item AUTO_INCREMENT = 7, ADD x INT", true},
		{"CREATE DATABASE IF NOT EXISTS shop", false}, {"CREATE SCHEMA IF NOT EXISTS `shop` CHARACTER SET utf8mb4",
			false}, {"ALTER DATABASE shop CHARACTER SET latin1", false},
		{"ALTER VIEW v AS SELECT * FROM item", false}, {"CREATE OR REPLACE VIEW v AS SELECT * FROM item", false},
		{"DROP VIEW IF EXISTS v, item", false},
		{"ALTER ALGORITHM=UNDEFINED DEFINER=`root`@`localhost` SQL SECURITY DEFINER VIEW `v` AS SELECT * FROM item",
			false},
		{"CREATE OR REPLACE ALGORITHM=UNDEFINED DEFINER=`root`@`localhost` SQL SECURITY DEFINER VIEW `item_view` AS " +
			"select `item`.`id` AS `id` from `item`", false},
		{"ALTER USER 'shop'@'%' IDENTIFIED WITH 'caching_sha2_password' AS '$A$005$\x01`item`\n'", false},
		{"ALTER USER item@shop IDENTIFIED BY PASSWORD '*0'", false}, {"RENAME USER item TO `item 2`", false},
		{"SET PASSWORD FOR 'item'@'%'='*0'", false}, {"SET DEFAULT ROLE item FOR shop", false},
		{"SET STATEMENT max_statement_time = 9 FOR ALTER TABLE item ADD x INT", true},
		{"DROP ROLE IF EXISTS item", false}, {"CREATE ROLE shop, item", false},
		{"ALTER DEFINER=`root`@`localhost` EVENT item ON SCHEDULE EVERY 1 DAY", false}, {"DROP EVENT shop.item", false},
		{"ALTER PROCEDURE item COMMENT 'x'", false}, {"DROP FUNCTION IF EXISTS `shop`.`item`", false},
		{"ALTER SERVER item OPTIONS (USER 'shop')", false}, {"DROP TABLESPACE item", false},
		{"DROP TRIGGER item", true}, {"DROP TABLE /* user */ item", true},
		{"/* nightly */ ANALYZE TABLE item", false}, {"-- item\nGRANT SELECT ON item TO a", false},
		{"/* a */ ALTER TABLE item AUTO_INCREMENT = 7", false}, {"/* item */ DROP TABLE other", false},
		{"/* item */ SET STATEMENT max_statement_time = 9 FOR ALTER TABLE other ADD x INT", false},
		{"/* a */ ALTER TABLE item ADD x INT", true}, {"/*!40000 DROP TABLE item */", true},
		{"/*!40000 ALTER TABLE `item` DISABLE KEYS */", false}, {"/*!40000 ALTER TABLE `item` ENABLE KEYS */", false},
		{"ALTER TABLE item DISABLE KEYS, ADD x INT", true},
		{"CREATE TRIGGER t AFTER INSERT ON other FOR EACH ROW BEGIN DELETE FROM item; END", false},
		{"CREATE DEFINER=`a`@`%` TRIGGER t AFTER INSERT ON item FOR EACH ROW DELETE FROM other", true},
	} {
		if err := c.checkStatement(tailer.Statement{Database: "shop", Text: s.text}); (err != nil) != s.wantStop {
			t.Errorf("%s: %v", s.text, err)
		}
		if err := c.checkStatement(tailer.Statement{Database: "elsewhere", Text: s.text}); err != nil &&
			!strings.Contains(s.text, "shop") {
			t.Errorf("%s, in another database: %v", s.text, err)
		}
	}
}
