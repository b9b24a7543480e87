"""Fits y = 3x + 2. Each pod has one point of the line, so neither could find it alone."""

import torch

torch.distributed.init_process_group("gloo")
rank = torch.distributed.get_rank()
x = torch.tensor([[2.0 * rank - 1]])
y = 3 * x + 2

line = torch.nn.Linear(1, 1)
model = torch.nn.parallel.DistributedDataParallel(line)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in range(100):
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(x), y).backward()
    optimizer.step()

print(f"rank {rank}: y = {line.weight.item():.2f}x + {line.bias.item():.2f}")
torch.distributed.destroy_process_group()
