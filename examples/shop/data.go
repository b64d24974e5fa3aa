package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// Table sizes, 100,000 rows in total.
const (
	customers = 5_000
	orders    = 25_000
	items     = 69_500
	products  = 500
	seed      = 20_260_101
)

var (
	firstNames = []string{
		"Ada", "Ben", "Chloé", "Dimitri", "Eva", "Farah", "Goran", "Hana", "Ivo", "Jürgen", "Kaito", "Lúcia", "Mia",
		"Noor", "Olu", "Priya",
	}
	lastNames = []string{
		"Adeyemi", "Berg", "Costa", "Dubois", "Eriksen", "Fischer", "García", "Haddad", "Ito", "Jansen", "Kowalski",
		"Lindqvist", "Moreau", "Novák",
	}
	cities = []string{
		"Amsterdam", "Berlin", "København", "Lagos", "Lisboa", "London", "Madrid", "Oslo", "Osaka", "Paris", "Porto",
		"Praha", "Toronto", "Wellington",
	}
	categories = []string{"garden", "kitchen", "office", "sailing", "toys"}
	goods      = []string{"compass", "kettle", "lamp", "notebook", "rope", "spade", "teapot", "whistle"}
	states     = []string{"new", "paid", "shipped", "returned"}
)

// table holds the rows of one table as VALUES tuples, in primary key order.
type table struct {
	name, columns string
	rows          []string
}

// generateTables generates all rows. The result is deterministic.
func generateTables() []table {
	r := rand.New(rand.NewPCG(seed, 0))
	return append([]table{productRows(r), customerRows(r)}, orderRows(r)...)
}

func pick(r *rand.Rand, from []string) string { return from[r.IntN(len(from))] }

func productRows(r *rand.Rand) table {
	t := table{name: "product", columns: "id, name, category, price"}
	for id := 1; id <= products; id++ {
		t.rows = append(t.rows,
			fmt.Sprintf("(%d, '%s no. %d', '%s', %s)", id, pick(r, goods), id, pick(r, categories), price(id)))
	}
	return t
}

// price returns a product's price with two decimals, from 1.00 to 250.50.
func price(product int) string {
	cents := 100 + product*7919%24951
	return fmt.Sprintf("%d.%02d", cents/100, cents%100)
}

func priceCents(product int) int { return 100 + product*7919%24951 }

func customerRows(r *rand.Rand) table {
	t := table{name: "customer", columns: "id, email, name, city, created_at"}
	for id := 1; id <= customers; id++ {
		first, last := pick(r, firstNames), pick(r, lastNames)
		t.rows = append(t.rows, fmt.Sprintf("(%d, 'customer%d@example.com', '%s %s', '%s', '%s')",
			id, id, first, last, pick(r, cities), randomTime(r)))
	}
	return t
}

// randomTime returns a random DATETIME in 2025.
func randomTime(r *rand.Rand) string {
	begin := time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)
	return begin.Add(time.Duration(r.IntN(365*24*3600)) * time.Second).Format(time.DateTime)
}

// orderRows generates the orders and their items. Each order gets two or three items, so that the
// item count comes out exactly.
func orderRows(r *rand.Rand) []table {
	head := table{name: "orders", columns: "id, customer_id, placed_at, status, total"}
	lines := table{name: "order_item", columns: "order_id, line, customer_id, product_id, quantity, price"}
	for id := 1; id <= orders; id++ {
		customer := 1 + r.IntN(customers)
		total := 0
		// Spread the remaining items evenly over the remaining orders.
		n := (items - len(lines.rows)) / (orders - id + 1)
		if id%3 == 0 && n > 1 {
			n--
		}
		if id == orders {
			n = items - len(lines.rows)
		}
		for line := 1; line <= n; line++ {
			product, quantity := 1+r.IntN(products), 1+r.IntN(4)
			total += quantity * priceCents(product)
			lines.rows = append(lines.rows,
				fmt.Sprintf("(%d, %d, %d, %d, %d, %s)", id, line, customer, product, quantity, price(product)))
		}
		head.rows = append(head.rows, fmt.Sprintf("(%d, %d, '%s', '%s', %d.%02d)",
			id, customer, randomTime(r), pick(r, states), total/100, total%100))
	}
	return []table{head, lines}
}

// inserts splits the table into INSERT statements of at most n rows.
func (t table) inserts(n int) []string {
	var out []string
	for rows := t.rows; len(rows) > 0; {
		k := min(n, len(rows))
		out = append(out, "INSERT INTO "+t.name+" ("+t.columns+") VALUES "+strings.Join(rows[:k], ", "))
		rows = rows[k:]
	}
	return out
}
