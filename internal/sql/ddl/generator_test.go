package ddl

import (
	"math/rand/v2"
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// grammar generates DDL for both flavors. <rule> expands to one of the rule's alternatives, which
// "|" separates, and [text] is optional. A server refuses many results, which costs little.
var grammar = map[string]string{
	"statement": "<create>|<create>|<alter>|<alter>|<alter>|<alter>|<alter>|<alter>|<index>|<other>|<stored>",
	"create": "CREATE [OR REPLACE] TABLE <anyTable> (<elements>) [<options>]|" +
		"CREATE TABLE [IF NOT EXISTS] <anyTable> (id INT PRIMARY KEY, <name> INT, <elements>) [<options>]|" +
		"CREATE TABLE <anyTable> (id INT NOT NULL, <name> <type>) [<options>] <partitioning>|" +
		"CREATE TABLE <anyTable> LIKE <table>|CREATE TABLE <anyTable> (LIKE <table>)",
	"elements": "<column>|<column>, <column>|<column>, <elements>|<column>, <elements>, <key>",
	"column":   "<name> <definition>",
	"definition": "<type>|<type> <attribute>|<type> <attribute> <attribute>|<int> <intAttribute> [<attribute>]|" +
		"<string> [<charset>] [DEFAULT <text>] [<attribute>]|" +
		"<int> [GENERATED ALWAYS] AS (<expr>) [<storage>] [COMMENT <text>]|" +
		"DATETIME[(3)] [DEFAULT <now>] [ON UPDATE <now>]|TIMESTAMP NULL [DEFAULT TIMESTAMP '2020-01-01 00:00:00']",
	"type": "<int>|<int>|<string> [<charset>]|DEC[(5, 2)]|NUMERIC(4) UNSIGNED|FIXED|DOUBLE [PRECISION]|REAL|FLOAT4|" +
		"FLOAT8|BOOL|BIT[(3)]|DATE|TIME(2)|YEAR|JSON|BLOB|LONG [VARBINARY]|VARBINARY(7)|BINARY(7)|SERIAL|POINT|" +
		"NCHAR [VARYING] (7)|NATIONAL CHAR [VARYING] (7)|NVARCHAR(7)|UUID|INET6|VARCHAR(9) COMPRESSED",
	"int": "INT|INTEGER(5) [ZEROFILL]|BIGINT [UNSIGNED]|INT1|INT2 SIGNED|MIDDLEINT|INT8",
	"string": "CHAR(7)|CHARACTER [VARYING] (7)|VARCHAR(9)|VARCHARACTER(9)|TEXT|LONG VARCHAR|" +
		"ENUM(<text>, 'b')|SET('a', 'KEY')",
	"charset": "CHARACTER SET latin1 [COLLATE latin1_bin]|CHARSET 'utf8mb4' [BINARY]|BINARY [CHAR SET latin1]|ASCII|" +
		"UNICODE|BYTE|COLLATE `utf8mb4_bin`|CHARSET binary|CHARSET utf8",
	"attribute": "NOT NULL|NULL|DEFAULT NULL|COMMENT <text>|UNIQUE [KEY]|[PRIMARY] KEY|INVISIBLE|VISIBLE|" +
		"[CONSTRAINT <name>] CHECK (<expr>) [[NOT] ENFORCED]|COLUMN_FORMAT FIXED|STORAGE DISK|NOT SECONDARY|" +
		"ENGINE_ATTRIBUTE [=] '{}'|SRID 4326|REF_SYSTEM_ID = 4326|WITHOUT SYSTEM VERSIONING",
	"intAttribute": "DEFAULT <number>|DEFAULT (<expr>)|DEFAULT ABS(-1)|AUTO_INCREMENT UNIQUE|SERIAL DEFAULT VALUE|" +
		"[CONSTRAINT <name>] REFERENCES <table> [(id)] [<action>]",
	"storage": "VIRTUAL|STORED|PERSISTENT",
	"now":     "NOW()|CURRENT_TIMESTAMP|LOCALTIME|CURRENT_TIMESTAMP(3)",
	"number":  "0|-1|+ 2|0x1|b'1'|TRUE|'3'|1e1|1.",
	"text":    `'a'|'it''s'|'DEFAULT USER(), )'|'\\'|'PRIMARY KEY'|'/* x'|'é'`,
	"expr": "1|id + 1|<old> IS NULL|CASE id WHEN 1 THEN 2 END|CAST(id AS SIGNED) > 0|IF(id, 1, 2)|id IN (1, 2)|" +
		"CHAR_LENGTH(CONCAT(id, <text>))|id NOT BETWEEN -1 AND 3|EXTRACT(DAY FROM DATE '2020-01-01' + INTERVAL id DAY)",
	"key": "[CONSTRAINT [<name>]] PRIMARY KEY [<using>] (<parts>)|<keyWord> [IF NOT EXISTS] [<name>] " +
		"(<parts>) [<keyOption>]|" +
		"[CONSTRAINT [<name>]] UNIQUE [<keyWord>] [<name>] [<using>] (<parts>) [<keyOption>]|" +
		"[UNIQUE] GLOBAL <keyWord> [<name>] [<using>] (<parts>) [<keyOption>]|" +
		"<keyWord> <name> TYPE BTREE (<parts>)|FULLTEXT [<keyWord>] [<name>] (<old>) [WITH PARSER ngram]|" +
		"[CONSTRAINT [<name>]] FOREIGN KEY [<name>] (<old>) REFERENCES <table> (id) [MATCH FULL] [<action>]|" +
		"[CONSTRAINT [<name>]] CHECK (<expr>) [NOT ENFORCED]",
	"keyWord":   "KEY|INDEX",
	"using":     "USING BTREE",
	"parts":     "<old>|<old> DESC|<old>, id ASC|<old>(2)|(id + 1)",
	"keyOption": "COMMENT <text>|<using>|INVISIBLE|[NOT] IGNORED|KEY_BLOCK_SIZE [=] 0|VISIBLE",
	"action":    "ON DELETE <rule> [ON UPDATE <rule>]|ON UPDATE <rule> [ON DELETE <rule>]",
	"rule":      "CASCADE|SET NULL|RESTRICT|NO ACTION",
	"options":   "<option>|<option> [,] <option>",
	"option": "ENGINE [=] InnoDB|ENGINE 'innodb'|COMMENT [=] <text>|AUTO_INCREMENT [=] 7|ROW_FORMAT [=] DYNAMIC|" +
		"[DEFAULT] CHARACTER SET [=] latin1|STATS_PERSISTENT [=] DEFAULT|STATS_SAMPLE_PAGES 9|" +
		"MAX_ROWS 9|CHECKSUM = 1|" +
		"TABLESPACE [=] innodb_file_per_table|PAGE_COMPRESSED = 0|`ENCRYPTED` = 'NO'|COMPRESSION 'none'|" +
		"AUTOEXTEND_SIZE = 4M|TRANSACTIONAL 0|PACK_KEYS = 1|STORAGE DISK|INSERT_METHOD = NO",
	"partitioning": "PARTITION BY [LINEAR] HASH (id) [PARTITIONS 2]|PARTITION BY KEY [ALGORITHM = 1] ([id])|" +
		"PARTITION BY RANGE [COLUMNS] (id) [SUBPARTITION BY HASH (id) SUBPARTITIONS 2] " +
		"(PARTITION p0 VALUES LESS THAN (5) [<partitionOption>], PARTITION <name> VALUES LESS THAN <bound>)|" +
		"PARTITION BY LIST (id) (PARTITION p0 VALUES IN (1, NULL), [PARTITION] <name> <list>)|" +
		"PARTITION BY RANGE (id) SUBPARTITION BY KEY (id) (PARTITION p0 VALUES LESS THAN (5) (SUBPARTITION <name>))",
	"partitionOption": "COMMENT [=] <text>|[STORAGE] ENGINE [=] InnoDB|MAX_ROWS = 5",
	"bound":           "(9)|MAXVALUE|(MAXVALUE)",
	"list":            "VALUES IN (-2)|DEFAULT",
	"alter": "ALTER TABLE <table> <clause>|ALTER TABLE <table> <clause>|ALTER TABLE <table> <clause>, <clause>|" +
		"ALTER [ONLINE] [IGNORE] TABLE [IF EXISTS] <table> [WAIT 5] <clause>|ALTER TABLE <table> <partitionClause>|" +
		"ALTER TABLE <table> [<clause>] <partitioning>",
	"clause": "ADD [COLUMN] [IF NOT EXISTS] <column> [<position>]|ADD <column> [<position>]|ADD (<elements>)|" +
		"ADD <key>|ADD <key>|DROP [COLUMN] [IF EXISTS] <old> [RESTRICT]|DROP <keyWord> [IF EXISTS] <oldIndex>|" +
		"DROP PRIMARY KEY|DROP FOREIGN KEY <oldKey>|DROP CONSTRAINT <oldKey>|DROP CONSTRAINT <oldIndex>|" +
		"MODIFY [COLUMN] <old> <definition> [<position>]|CHANGE [COLUMN] [IF EXISTS] <old> <column> [<position>]|" +
		"RENAME COLUMN <old> TO <name>|RENAME <keyWord> <oldIndex> TO <name>|RENAME [<to>] <anyTable>|" +
		"ALTER [COLUMN] <old> <columnAction>|ALTER INDEX <oldIndex> <indexAction>|<option>|FORCE|DISABLE KEYS|" +
		"CONVERT TO CHARACTER SET latin1 [COLLATE latin1_bin]|ALGORITHM [=] COPY|LOCK [=] DEFAULT|" +
		"ORDER BY <old> [DESC]",
	"to":           "TO|AS|=",
	"position":     "FIRST|AFTER <old>",
	"columnAction": "SET DEFAULT <number>|SET DEFAULT (<expr>)|DROP DEFAULT|SET INVISIBLE|SET VISIBLE",
	"indexAction":  "INVISIBLE|VISIBLE|[NOT] IGNORED",
	"partitionClause": "ADD PARTITION [LOCAL] (PARTITION <name> VALUES LESS THAN (20))|ADD PARTITION PARTITIONS 1|" +
		"DROP PARTITION [IF EXISTS] p0|TRUNCATE PARTITION <partitions>|COALESCE PARTITION 1|REMOVE PARTITIONING|" +
		"REORGANIZE PARTITION p0 INTO (PARTITION <name> VALUES LESS THAN (5))|REBUILD PARTITION <partitions>|" +
		"CHECK PARTITION <partitions> [QUICK]|ANALYZE PARTITION [NO_WRITE_TO_BINLOG] <partitions>",
	"partitions": "ALL|p0",
	"index": "CREATE [UNIQUE] [GLOBAL] INDEX [IF NOT EXISTS] <name> [<using>] ON <table> (<parts>) " +
		"[<keyOption>] [LOCK = DEFAULT]|" +
		"DROP INDEX <oldIndex> ON <table> [ALGORITHM = DEFAULT]",
	"other": "DROP TABLE [IF EXISTS] <table> [CASCADE]|DROP TABLE <table>|RENAME TABLE <table> TO <anyTable>|" +
		"TRUNCATE [TABLE] <table>",
	"stored": "CREATE [<definer>] TRIGGER g <timing> ON <table> FOR EACH ROW <body>|" +
		"CREATE [<definer>] PROCEDURE g([<mode>] <name> <type> [, <name> <int>]) [<trait>] [<trait>] <body>|" +
		"CREATE [<definer>] FUNCTION g([<name> <type>]) RETURNS <type> DETERMINISTIC [<trait>] <functionBody>|" +
		"CREATE [<definer>] EVENT [IF NOT EXISTS] g ON SCHEDULE <schedule> [ON COMPLETION [NOT] PRESERVE] [<status>] " +
		"[COMMENT <text>] DO <body>|" +
		"CREATE [ALGORITHM = MERGE] [<definer>] [SQL SECURITY INVOKER] VIEW g [(<name>)] " +
		"AS SELECT <old> FROM <table> " +
		"[WITH [LOCAL] CHECK OPTION]",
	"definer": "DEFINER = CURRENT_USER[()]|DEFINER = event@localhost|DEFINER='table'@'%'|" +
		"DEFINER = `view`@`1.2.3.4`",
	"timing":       "BEFORE INSERT|AFTER UPDATE|BEFORE DELETE",
	"mode":         "IN|OUT|INOUT",
	"trait":        "COMMENT <text>|LANGUAGE SQL|NO SQL|READS SQL DATA|CONTAINS SQL|SQL SECURITY DEFINER",
	"body":         "DO 1|SET @disable = 1|BEGIN DO 1; DO 2; END|<label>: LOOP LEAVE l; END LOOP|<label>: BEGIN END",
	"functionBody": "RETURN NULL|BEGIN RETURN NULL; END|<label>: BEGIN RETURN NULL; END",
	"label":        "l|`comment`|follows|language",
	"schedule": "EVERY 1 DAY [STARTS '2037-01-01' + INTERVAL 1 HOUR] [ENDS '2037-06-01']|AT NOW() + INTERVAL 1 YEAR|" +
		"EVERY '1:2' HOUR_MINUTE STARTS '2037-01-01'",
	"status": "ENABLE|DISABLE|DISABLE ON SLAVE|DISABLE ON REPLICA",
}

// awkwardNames look like keywords, functions or syntax.
var awkwardNames = strings.Split("a|B|engine|first|after|period|vector|system|user|idx_user|random_order|comment|"+
	"serial|partitioning|remove|algorithm|type|wait|versioning|window|offset|local|global|charset|checksum|date|"+
	"text|key|primary|partition|a b|a`b|a\"b|a,b)|é|1a|-- x|/*!", "|")

var tableNames = []string{"t", "event", "system", "a b", "tables"}

// generator produces statements for the tables of a database.
type generator struct {
	rng        *rand.Rand
	ansiQuotes bool
	tables     []*catalog.Table
	table      *catalog.Table // the first one that the current statement names
	fresh      []string       // the new names in the current statement
}

func (g *generator) pick(list []string) string { return list[g.rng.IntN(len(list))] }

var bareName = regexp.MustCompile(`^[\pL\d_]+$`)

func (g *generator) quote(name string) string {
	quote := "`"
	switch n := g.rng.IntN(4); {
	case n < 2 && bareName.MatchString(name):
		return name
	case n == 2 && g.ansiQuotes:
		quote = `"`
	}
	return quote + strings.ReplaceAll(name, quote, quote+quote) + quote
}

// name expands the rules that stand for names, and returns false for other rules.
func (g *generator) name(rule string) (string, bool) {
	var names []string
	switch rule {
	case "name":
		g.fresh = append(g.fresh, g.pick(awkwardNames))
		return g.quote(g.fresh[len(g.fresh)-1]), true
	case "anyTable":
		return g.pick([]string{"", "", "d."}) + g.quote(g.pick(tableNames)), true
	case "table":
		if len(g.tables) == 0 {
			return "t", true
		}
		t := g.tables[g.rng.IntN(len(g.tables))]
		if g.table == nil {
			g.table = t
		}
		return g.quote(t.Name), true
	case "old", "oldIndex", "oldKey":
	default:
		return "", false
	}
	t := g.table
	switch {
	case t == nil:
		names = g.fresh
	case rule == "old":
		for _, c := range t.Columns {
			names = append(names, c.Name, strings.ToUpper(c.Name))
		}
	case rule == "oldIndex":
		for _, x := range t.Indexes {
			names = append(names, x.Name)
		}
	default:
		for _, key := range t.ForeignKeys {
			names = append(names, key.Name)
		}
	}
	if len(names) == 0 {
		return "id", true
	}
	return g.quote(g.pick(names)), true
}

func (g *generator) expand(text string) string {
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '<':
			end := i + strings.IndexByte(text[i:], '>')
			name, isName := g.name(text[i+1 : end])
			if !isName {
				name = g.expand(g.pick(strings.Split(grammar[text[i+1:end]], "|")))
			}
			b.WriteString(name)
			i = end
		case '[':
			end := i
			for depth := 1; depth > 0; {
				end++
				depth += strings.Count(text[end:end+1], "[") - strings.Count(text[end:end+1], "]")
			}
			if g.rng.IntN(3) == 0 {
				b.WriteString(g.expand(text[i+1 : end]))
			}
			i = end
		default:
			b.WriteByte(text[i])
		}
	}
	return b.String()
}

// statement returns a statement with random case and comments. One in four is mutated, so that the
// server also decides about syntax that the grammar lacks.
func (g *generator) statement(tables []*catalog.Table) string {
	g.tables = tables
	g.table = nil
	g.fresh = nil
	src := []byte(g.expand("<statement>"))
	tokens := parse.Lexemes(src, parse.Mode{ANSIQuotes: g.ansiQuotes})
	var edits parse.Edits
	if g.rng.IntN(4) == 0 {
		at := tokens[g.rng.IntN(len(tokens))]
		other := string(tokens[g.rng.IntN(len(tokens))].Text(src))
		replacements := []string{"", other, other + " " + string(at.Text(src)), g.pick(awkwardNames[:27])}
		edits.Replace(at.Span, g.pick(replacements))
	}
	for i, t := range tokens {
		text := string(t.Text(src))
		isSpaced := i > 0 && tokens[i-1].End < t.Start
		switch n := g.rng.IntN(40); {
		case n == 0 && isSpaced:
			edits.Insert(t.Start, g.pick([]string{"/* DROP a, */", "-- USER()\n", "/*!99999 , DROP id */ "}))
		case n == 1 && isSpaced && t.Word != "":
			edits.Replace(t.Span, "/*!50100 "+text+" */")
		case n < 12 && t.Word == text:
			edits.Replace(t.Span, strings.ToLower(text))
		}
	}
	return string(edits.Apply(nil, src))
}
