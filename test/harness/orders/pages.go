package orders

import (
	"fmt"
	"iter"
	"strings"
	"time"
)

// FirstPage selects the newest sales of LoadSales with their buyers, which are on any shard.
const FirstPage = "SELECT s.id, b.email FROM sale s JOIN buyer b ON b.id = s.buyer_id ORDER BY s.id DESC LIMIT 20"

// LoadSales yields the statements that replace the tables buyer and sale with a schema for paged
// lists, and insert that many sales, at least 15. There are 15 sales for each buyer, and one buyer
// in ten is active. The columns day, state and tag have many ties, and score has NULLs.
func LoadSales(sales int) iter.Seq[string] {
	buyers := sales / 15
	start := time.Date(2024, 5, 1, 0, 0, 0, 0, time.UTC)
	note := "'" + strings.Repeat("n", 300) + "'"
	tables := []table{
		{
			"buyer", "id int PRIMARY KEY, email varchar(40) NOT NULL, active bool NOT NULL, KEY (email)", buyers,
			func(i int) []any { return []any{i, fmt.Sprintf("'buyer%d@example.com'", i), i%10 == 0} },
		},
		{
			"sale", "id int PRIMARY KEY, buyer_id int NOT NULL, day timestamp NULL, state enum('new','paid','lost'), " +
				"tag varchar(9), score float, note varchar(300), KEY (buyer_id), KEY (day)", sales,
			func(i int) []any {
				var score any = "NULL"
				if i%101 != 0 {
					score = float64(i%101) / 8
				}
				return []any{
					i, 1 + i*7919%buyers, start.Add(time.Duration(i/7) * time.Minute).Format("'" + time.DateTime + "'"),
					1 + i%3,
					fmt.Sprintf("'%c%d'", "aAbB"[i%4], i%50), score, note,
				}
			},
		},
	}
	return func(yield func(string) bool) {
		literal := func(v any) string { return fmt.Sprint(v) }
		for _, t := range tables {
			if !t.load(literal, yield) {
				return
			}
		}
	}
}

// load yields the statements that replace and fill t. literal writes a value as SQL. It returns
// false if yield does.
func (t table) load(literal func(any) string, yield func(string) bool) bool {
	if !yield("DROP TABLE IF EXISTS "+t.name) || !yield("CREATE TABLE "+t.name+" ("+t.columns+")") {
		return false
	}
	var rows []string
	for i := 1; i <= t.rows; i++ {
		var values []string
		for _, v := range t.row(i) {
			values = append(values, literal(v))
		}
		rows = append(rows, strings.Join(values, ","))
		if len(rows) < 2000 && i < t.rows {
			continue
		}
		if !yield("INSERT INTO " + t.name + " VALUES (" + strings.Join(rows, "),(") + ")") {
			return false
		}
		rows = rows[:0]
	}
	return yield("ANALYZE TABLE " + t.name)
}
