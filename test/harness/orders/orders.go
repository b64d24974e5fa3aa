// Package orders is an order-processing workload: a schema, a data generator and 22 analytical
// queries. The queries have the join and subquery shapes of the TPC-H benchmark, but the results
// are not comparable with TPC-H results.
package orders

import (
	_ "embed"
	"fmt"
	"iter"
	"math/rand/v2"
	"strings"
	"time"
)

//go:embed queries.sql
var queries string

// Queries returns the analytical queries. Each has a unique result order.
func Queries() []string { return strings.Split(strings.TrimSuffix(queries, ";\n"), ";\n\n") }

// SelectiveJoin returns a cross-shard join whose result size does not depend on the table sizes.
func SelectiveJoin(sale int) string {
	return fmt.Sprintf("SELECT b.name, p.name, l.qty FROM sale s JOIN buyer b ON b.id = s.buyer_id "+
		"JOIN line l ON l.sale_id = s.id JOIN product p ON p.id = l.product_id WHERE s.id = %d ORDER BY l.pos", sale)
}

// Tables is the content of the vschema's "tables" object. It needs a vindex named hash. Lines are
// stored with their sale, and offers with their product.
const Tables = `"zone": {"type": "reference"}, "state": {"type": "reference"},
  "vendor": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "buyer": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "product": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "offer": {"column_vindexes": [{"column": "product_id", "name": "hash"}]},
  "sale": {"column_vindexes": [{"column": "id", "name": "hash"}]},
  "line": {"column_vindexes": [{"column": "sale_id", "name": "hash"}]}`

type table struct {
	name, columns string
	rows          int
	row           func(i int) []any // i starts at 1
}

// Load yields the statements that replace the tables and fill them with the given number of line
// items, at least 1,200. The same arguments give the same data.
func Load(lines int, seed uint64) iter.Seq[string] {
	return func(yield func(string) bool) {
		g := generator{rand.New(rand.NewPCG(seed, 0)), lines, max(40, lines/600), lines / 40, lines / 30}
		literal := func(v any) string { return strings.ReplaceAll(fmt.Sprintf("%#v", v), `"`, "'") }
		for _, t := range g.tables() {
			if !t.load(literal, yield) {
				return
			}
		}
	}
}

type generator struct {
	*rand.Rand
	lines, vendors, buyers, products int
}

func (g generator) id(n int) int { return 1 + g.IntN(n) }

func (g generator) money(limit int) float64 { return float64(g.IntN(limit*100)) / 100 }

func (g generator) pick(words string) string {
	list := strings.Fields(words)
	return list[g.IntN(len(list))]
}

func (g generator) note() string {
	const words = "call before delivery leave at reception fragile gift wrap late refund repeat order checked twice"
	return g.pick(words) + " " + g.pick(words) + " " + g.pick(words) + " " + g.pick(words) + " " + g.pick(words)
}

// vendorOf returns the n-th of a product's four vendors.
func (g generator) vendorOf(product, n int) int { return 1 + (product+n*(g.vendors/4+1))%g.vendors }

// day returns a date some days after a sale. Sales are spread over 2015 to 2021.
func day(sale, after int) string {
	return time.Date(2015, 1, 1+sale*7919%2400+after, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
}

func (g generator) tables() []table {
	const key = "id int PRIMARY KEY, "
	const party = key + "name varchar(25) NOT NULL, state_id int NOT NULL, phone char(12) NOT NULL, " +
		"balance decimal(12,2) NOT NULL, trade char(10) NOT NULL, note varchar(100) NOT NULL, KEY (state_id)"
	partyRow := func(i int) []any {
		return []any{
			i, fmt.Sprintf("Firm %07d", i), 1 + i%25, fmt.Sprintf("%d-%07d", 10+g.IntN(25), i), g.money(9000),
			g.pick("retail farming mining health travel"), g.note(),
		}
	}
	const woods = "oak ash elm fir yew pine teak birch cedar maple larch beech alder hazel ebony"
	return []table{
		{"zone", key + "name char(20) NOT NULL", 5, func(i int) []any { return []any{i, fmt.Sprint("Zone ", i)} }},
		{"state", key + "name char(20) NOT NULL, zone_id int NOT NULL", 25, func(i int) []any {
			return []any{i, fmt.Sprint("State ", i), 1 + i%5}
		}},
		{"vendor", party, g.vendors, partyRow},
		{"buyer", party, g.buyers, partyRow},
		{"product", key + "name varchar(50) NOT NULL, brand char(10) NOT NULL, kind varchar(25) NOT NULL, " +
			"size int NOT NULL, pack char(10) NOT NULL", g.products, func(i int) []any {
			return []any{
				i, g.pick(woods) + " " + g.pick("chair desk shelf stool"), fmt.Sprint("Brand ", g.id(25)),
				g.pick("budget basic plus deluxe outlet") + " " + g.pick("raw oiled waxed painted stained"), g.id(50),
				g.pick("box bag crate tube tray roll"),
			}
		}},
		{"offer", "product_id int, vendor_id int, stock int NOT NULL, cost decimal(12,2) NOT NULL, " +
			"PRIMARY KEY (product_id, vendor_id), KEY (vendor_id)", 4 * g.products, func(i int) []any {
			return []any{(i + 3) / 4, g.vendorOf((i+3)/4, i%4), g.id(9999), g.money(1000)}
		}},
		{"sale", key + "buyer_id int NOT NULL, status char(1) NOT NULL, total decimal(12,2) NOT NULL, " +
			"placed date NOT NULL, priority char(10) NOT NULL, note varchar(80) NOT NULL, KEY (buyer_id)",
			g.lines / 4, func(i int) []any {
				return []any{ // a third of the buyers have no sales
					i, g.id(g.buyers * 2 / 3), g.pick("C O"), g.money(400_000), day(i, 0),
					g.pick("rush high normal low none"), g.note(),
				}
			}},
		{"line", "sale_id int, pos int, product_id int NOT NULL, vendor_id int NOT NULL, qty decimal(12,2) NOT NULL, " +
			"price decimal(12,2) NOT NULL, rebate decimal(12,2) NOT NULL, tax decimal(12,2) NOT NULL, " +
			"outcome char(1) NOT NULL, status char(1) NOT NULL, sent date NOT NULL, due date NOT NULL, " +
			"arrived date NOT NULL, carrier char(10) NOT NULL, note varchar(50) NOT NULL, " +
			"PRIMARY KEY (sale_id, pos), KEY (product_id, vendor_id), KEY (vendor_id)", g.lines, func(i int) []any {
			sale, product, sent := (i+3)/4, g.id(g.products), g.id(120)
			return []any{
				sale, (i - 1) % 4, product, g.vendorOf(product, g.IntN(4)), g.id(50), g.money(90_000),
				float64(g.IntN(11)) / 100, float64(g.IntN(9)) / 100, g.pick("K K E R"), g.pick("C O"), day(sale, sent),
				day(sale, 30+g.IntN(60)), day(sale, sent+g.id(30)), g.pick("air sea rail van post bike barge"),
				g.note(),
			}
		}},
	}
}
