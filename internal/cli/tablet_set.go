package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

func (a *app) tabletSet() *cobra.Command {
	var rule string
	var clearDivergence bool
	cmd := &cobra.Command{
		Use: "set ALIAS", Short: "Change whether a tablet may become primary",
		Example: "  pelorus tablet set zone1-103 --promotion-rule must_not",
		Args:    exactArgs("ALIAS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &controlv1.UpdateTabletRequest{Alias: &args[0], ClearDivergence: &clearDivergence}
			if cmd.Flags().Changed("promotion-rule") {
				v := topov1.Promotion_value["PROMOTION_"+strings.ToUpper(strings.ReplaceAll(rule, "-", "_"))]
				if v == 0 {
					return usagef("invalid promotion rule %q: must be prefer, neutral, prefer_not or must_not", rule)
				}
				req.Promotion = topov1.Promotion(v).Enum()
			} else if !clearDivergence {
				return usagef("nothing to change: specify --promotion-rule or --clear-divergence")
			}
			res, err := call(cmd.Context(), a, a.control().Fleet.UpdateTablet, req)
			if err != nil {
				return err
			}
			return a.printOutcome(res, "tablet %s was updated", args[0])
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&rule, "promotion-rule", "",
		"preference for promotion: prefer, neutral, prefer_not or must_not")
	cmd.Flags().BoolVar(&clearDivergence, "clear-divergence", false,
		"declare that the tablet's data is correct, without checking it (missing rows are lost if it is promoted)")
	return cmd
}
