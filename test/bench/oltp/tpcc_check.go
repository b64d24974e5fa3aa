package oltp

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// Check implements Workload.
func (w *TPCC) Check(ctx context.Context, c *client.Conn) error {
	return checkAll(ctx, c, w.conditions())
}

// conditions returns the twelve consistency conditions of clause 3.3.2, and further ones that
// notice a lost transaction or a lost update of remote stock.
func (w *TPCC) conditions() []condition {
	const (
		warehouseYTD = "SELECT w_id, w_ytd FROM warehouse"
		lastOrder    = "SELECT d_w_id, d_id, d_next_o_id - 1 FROM district"
		waiting      = "SELECT no_w_id, no_d_id, COUNT(*) FROM new_order GROUP BY no_w_id, no_d_id"
		linesOfOrder = "SELECT ol_w_id, ol_d_id, ol_o_id, 1 FROM order_line"
		lineCount    = "SELECT o_w_id, o_d_id, o_id, o_ol_cnt FROM orders"
		balance      = "SELECT c_w_id, c_d_id, c_id, c_balance FROM customer"
		delivered    = "SELECT o_w_id, o_d_id, o_c_id, ol_amount FROM orders JOIN order_line " +
			"ON ol_w_id = o_w_id AND ol_d_id = o_d_id AND ol_o_id = o_id WHERE ol_delivery_d IS NOT NULL"
	)
	atLoad := int64(w.warehouses * districts * w.customers) // orders, and also payments
	// ordered sums an expression over the lines that New-Order has added, for each row of stock.
	ordered := func(expression string) string {
		return fmt.Sprintf("SELECT ol_supply_w_id, ol_i_id, %s FROM order_line WHERE ol_o_id > %d",
			expression, w.customers)
	}
	return []condition{
		equal("condition 1", warehouseYTD, "SELECT d_w_id, d_ytd FROM district"),
		equal("condition 2 for orders", lastOrder,
			"SELECT o_w_id, o_d_id, MAX(o_id) FROM orders GROUP BY o_w_id, o_d_id"),
		equal("condition 2 for new orders",
			lastOrder+" WHERE EXISTS (SELECT 1 FROM new_order WHERE no_w_id = d_w_id AND no_d_id = d_id)",
			"SELECT no_w_id, no_d_id, MAX(no_o_id) FROM new_order GROUP BY no_w_id, no_d_id"),
		equal("condition 3", waiting,
			"SELECT no_w_id, no_d_id, MAX(no_o_id) - MIN(no_o_id) + 1 FROM new_order GROUP BY no_w_id, no_d_id"),
		equal("condition 4", "SELECT o_w_id, o_d_id, o_ol_cnt FROM orders",
			"SELECT ol_w_id, ol_d_id, COUNT(*) FROM order_line GROUP BY ol_w_id, ol_d_id"),
		equal("condition 5", "SELECT o_w_id, o_d_id, o_id, 1 FROM orders WHERE o_carrier_id IS NULL",
			"SELECT no_w_id, no_d_id, no_o_id, 1 FROM new_order"),
		equal("condition 6", lineCount, linesOfOrder),
		equal("condition 7", lineCount+" WHERE o_carrier_id IS NULL", linesOfOrder+" WHERE ol_delivery_d IS NULL"),
		equal("condition 8", warehouseYTD, "SELECT h_w_id, h_amount FROM history"),
		equal("condition 9", "SELECT d_w_id, d_id, d_ytd FROM district",
			"SELECT h_w_id, h_d_id, h_amount FROM history"),
		{
			name:  "condition 10",
			left:  []string{balance, "SELECT h_c_w_id, h_c_d_id, h_c_id, h_amount FROM history"},
			right: []string{delivered},
		},
		// As specified, this one holds only until the first Delivery, so it adds the deliveries.
		{
			name: "condition 11",
			left: []string{"SELECT o_w_id, o_d_id, 1 FROM orders"},
			right: []string{
				waiting, fmt.Sprintf("SELECT d_w_id, d_id, %d FROM district", w.deliveredAtLoad()),
				"SELECT c_w_id, c_d_id, c_delivery_cnt FROM customer",
			},
		},
		{
			name:  "condition 12",
			left:  []string{balance, "SELECT c_w_id, c_d_id, c_id, c_ytd_payment FROM customer"},
			right: []string{delivered},
		},

		equal("the quantities in stock", "SELECT s_w_id, s_i_id, s_ytd FROM stock", ordered("ol_quantity")),
		equal("the orders in stock", "SELECT s_w_id, s_i_id, s_order_cnt FROM stock", ordered("1")),
		equal("the remote orders in stock", "SELECT s_w_id, s_i_id, s_remote_cnt FROM stock",
			ordered("ol_supply_w_id <> ol_w_id")),
		equal("the number of orders", "SELECT COUNT(*) FROM orders", fmt.Sprint("SELECT ", atLoad+w.newOrders.Load())),
		equal("the number of payments", "SELECT COUNT(*) FROM history",
			fmt.Sprint("SELECT ", atLoad+w.payments.Load())),
		equal("the number of deliveries", "SELECT c_delivery_cnt FROM customer",
			fmt.Sprint("SELECT ", w.deliveredOrders.Load())),
	}
}
