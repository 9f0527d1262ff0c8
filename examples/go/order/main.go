// Command order places an order and takes its item from the stock, both or neither.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"

	covenant "covenant.example/covenant.git/participant/go"
	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	orders, ordersErr := sql.Open("pgx", cmp.Or(os.Getenv("ORDERS_URL"), "postgres://shop:shop@127.0.0.1/orders"))
	stock, stockErr := sql.Open("mysql", cmp.Or(os.Getenv("STOCK_DSN"), "shop:shop@tcp(127.0.0.1)/stock"))
	pools := map[string]covenant.Pool{"orders": covenant.Postgres(orders).Strict(), "stock": covenant.MySQL(stock).Strict()}
	coordinator := cmp.Or(os.Getenv("COVENANT_ENDPOINT"), "http://127.0.0.1:7400")
	cov, err := covenant.New(covenant.Config{Coordinator: coordinator, Databases: pools, KeysIn: "orders"})
	if err := errors.Join(ordersErr, stockErr, err); err != nil {
		log.Fatal(err)
	}
	var order int64
	if _, err := cov.Run(context.Background(), "order-17", func(ctx context.Context) error {
		row := cov.DB("orders").QueryRowContext(ctx, "INSERT INTO orders (item) VALUES ($1) RETURNING id", "pen")
		if err := row.Scan(&order); err != nil {
			return err
		}
		if _, err := cov.DB("stock").ExecContext(ctx, "UPDATE stock SET n = n - 1 WHERE item = ?", "pen"); err != nil {
			return err
		}
		return covenant.Emit(ctx, "OrderPlaced", map[string]any{"id": order})
	}); err != nil {
		log.Fatal(err) // A second run gives covenant.ErrAlreadyDone.
	}
	fmt.Println("placed order", order)
}
