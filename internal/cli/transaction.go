package cli

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

func (a *app) transactionCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "transaction", Short: "Inspect and resolve unfinished cross-shard transactions",
		RunE: helpOnly,
	}
	cmd.AddCommand(a.transactionList(), a.transactionShow(), a.transactionRetry(), a.transactionDiscard())
	return cmd
}

// transactions fetches a shard's unresolved transactions, or only txnID if it is set. With --json
// it prints the response instead of returning it.
func (a *app) transactions(cmd *cobra.Command, path string, txnID *string) ([]*tabletv1.Transaction, error) {
	keyspace, shard, err := splitShard(path)
	if err != nil {
		return nil, err
	}
	res, err := call(cmd.Context(), a, a.control().Shards.ListTransactions,
		&controlv1.ListTransactionsRequest{Keyspace: &keyspace, Shard: &shard, TxnId: txnID})
	if err != nil || a.JSON {
		if err == nil {
			err = a.printProto(res)
		}
		return nil, err
	}
	return res.GetTransactions(), nil
}

func (a *app) transactionList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list KEYSPACE/SHARD", Short: "List the unresolved cross-shard transactions on a shard",
		Args: exactArgs("KEYSPACE/SHARD"),
		Long: "List the unresolved cross-shard transactions on a shard.\n\nStates:\n  open      A gateway is " +
			"committing the transaction.\n  working   Recovery is in progress or is waiting for the coordinator " +
			"shard.\n  retrying  Recovery failed and will be retried automatically.\n  failing   The transaction " +
			"committed on other shards but cannot be replayed on\n            this one. Fix the cause shown in the " +
			"ERROR column.",
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := a.transactions(cmd, args[0], nil)
			if err != nil || a.JSON {
				return err
			}
			var rows [][]string
			for _, t := range list {
				rows = append(rows, transactionRow(t))
			}
			return a.printTable([]string{"TRANSACTION", "COORDINATOR", "AGE", "STATE", "ATTEMPTS", "ERROR"}, rows)
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func transactionRow(t *tabletv1.Transaction) []string {
	return []string{
		t.GetTxnId(), t.GetCoordinator(), t.GetAge().AsDuration().Round(100 * time.Millisecond).String(),
		formatEnum(t.GetState().String(), "TRANSACTION_STATE_"), strconv.FormatUint(uint64(t.GetAttempts()), 10),
		t.GetError(),
	}
}

func (a *app) transactionShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show KEYSPACE/SHARD TRANSACTION", Short: "Show a transaction's pending statements on a shard",
		Args: exactArgs("KEYSPACE/SHARD", "TRANSACTION"),
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := a.transactions(cmd, args[0], &args[1])
			if err != nil || a.JSON {
				return err
			}
			for _, t := range list {
				row := transactionRow(t)
				fmt.Fprintf(a.Out, "transaction %s on %s, coordinator %s, age %s, %s after %s attempts\n",
					row[0], args[0], row[1], row[2], row[3], row[4])
				if t.GetError() != "" {
					fmt.Fprintf(a.Out, "error: %s\n", t.GetError())
				}
				for i, sql := range t.GetStatements() {
					fmt.Fprintf(a.Out, "%4d  %s\n", i+1, strings.ToValidUTF8(string(sql), "?"))
				}
			}
			return nil
		},
	}
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) transactionRetry() *cobra.Command {
	var acceptDifference bool
	cmd := &cobra.Command{
		Use: "retry KEYSPACE/SHARD TRANSACTION", Short: "Retry the recovery of a transaction immediately",
		Example: "  pelorus queries transaction retry commerce/-80 $TXN_ID",
		Args:    exactArgs("KEYSPACE/SHARD", "TRANSACTION"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.RetryTransactionRequest{
				Keyspace: &keyspace, Shard: &shard, TxnId: &args[1], AcceptDifference: &acceptDifference,
			}
			res, err := call(cmd.Context(), a, a.control().Shards.RetryTransaction, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "retrying transaction %s; see `pelorus queries transaction list %s`", args[1],
				args[0])
		},
	}
	cmd.Flags().BoolVar(&acceptDifference, "accept-difference", false,
		"commit the statements although others have changed their rows (may overwrite those changes)")
	a.jsonFlag(cmd)
	return cmd
}

func (a *app) transactionDiscard() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "discard KEYSPACE/SHARD TRANSACTION",
		Short: "Discard a transaction's changes on one shard (may lose data)",
		Example: "  pelorus queries transaction show commerce/-80 $TXN_ID\n" +
			"  pelorus queries transaction discard commerce/-80 $TXN_ID",
		Args: exactArgs("KEYSPACE/SHARD", "TRANSACTION"),
		Long: "Discard a transaction's changes on one shard.\n\nWarning: the transaction may already be committed on " +
			"other shards. In that case it\nstays partially applied and this shard's changes are lost. Their " +
			"statements remain\nonly in the file discarded-TRANSACTION.sql in the agent's directory.\n\nReview the " +
			"transaction with `pelorus queries transaction show` first.",
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			req := &controlv1.DiscardTransactionRequest{Keyspace: &keyspace, Shard: &shard, TxnId: &args[1]}
			res, err := call(cmd.Context(), a, a.control().Shards.DiscardTransaction, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res,
				"transaction %s discarded on %s; its statements are in the directory of the primary's agent",
				args[1], args[0])
		},
	}
	a.jsonFlag(cmd)
	return cmd
}
